# Three bare hosts, to try out joining with codes. compose/ has a whole application, and
# docs/operate/compose.md has the commands for both.

x-host: &host
  image: ${ZRAFT_IMAGE:-zraft:0.16.0}  # name an image with your classes in the file .env
  restart: unless-stopped
  stop_grace_period: 60s

services:
  zraft-0:
    <<: *host
    command: [zraft, host, run, --host, zraft-0]
    volumes: ["zraft-0:/var/lib/zraft"]
  zraft-1:
    <<: *host
    command: [zraft, host, run, --host, zraft-1]
    volumes: ["zraft-1:/var/lib/zraft"]
  zraft-2:
    <<: *host
    command: [zraft, host, run, --host, zraft-2]
    volumes: ["zraft-2:/var/lib/zraft"]

volumes:
  zraft-0:
  zraft-1:
  zraft-2:
