# An application on three hosts, with backups. docs/operate/compose.md explains it.
#
# Once:
#     zraft host keys zraft-0 zraft-1 zraft-2 --into keys
# The first start, and each release of the image that the file .env names:
#     docker compose run --rm prepare && docker compose up -d --wait && docker compose run --rm finish
#
# No service depends on another, so one sick host stops neither the application nor the backups.

x-container: &container
  image: ${IMAGE:?name your image in the file .env}
  security_opt: ["no-new-privileges:true"]

# Add the variables that your classes read here, so that hosts and jobs import the same code.
# If you edit one, give ZRAFT_BUILD_TAG a new value too, with BUILD_TAG in the file .env. Otherwise
# the commands are not held, and their results can change during the release.
# Once BUILD_TAG is set, change it with each image.
x-code: &code
  ZRAFT_MACHINE_OBJECTS: ${OBJECTS-}
  ZRAFT_BUILD_TAG: ${BUILD_TAG:-${IMAGE}}

x-host: &host
  <<: *container
  environment:
    <<: *code
    ZRAFT_HOSTS: /run/secrets/hosts
  secrets: [hosts]
  restart: unless-stopped
  stop_grace_period: 60s
  healthcheck:
    test:
      - CMD
      - bash  # the image has no curl, and Python takes much longer to start
      - -c
      - exec 3<>/dev/tcp/127.0.0.1/21099 && printf 'GET /ready HTTP/1.0\r\n\r\n' >&3 && grep '^HTTP/1.. 200' <&3
    interval: 5s
    timeout: 5s
    retries: 6
    start_period: 10m

x-job: &job
  <<: *container
  init: true
  environment: &job-environment
    <<: *code
    ZRAFT_ACCESS_FILE: /run/secrets/admin
  secrets: [admin]

services:
  zraft-0:
    <<: *host
    command: zraft host run --host zraft-0 --http 0.0.0.0:21099 ${RESTORE:+--no-create}
    ports: ["127.0.0.1:9210:21099"]  # /metrics
    volumes: ["zraft-0:/var/lib/zraft"]
  zraft-1:
    <<: *host
    command: zraft host run --host zraft-1 --http 0.0.0.0:21099 ${RESTORE:+--no-create}
    ports: ["127.0.0.1:9211:21099"]
    volumes: ["zraft-1:/var/lib/zraft"]
  zraft-2:
    <<: *host
    command: zraft host run --host zraft-2 --http 0.0.0.0:21099 ${RESTORE:+--no-create}
    ports: ["127.0.0.1:9212:21099"]
    volumes: ["zraft-2:/var/lib/zraft"]

  app:
    <<: *container
    init: true
    command: python -m teller
    read_only: true
    environment:
      ZRAFT_ACCESS_FILE: /run/secrets/app
    secrets: [app]
    restart: unless-stopped

  backup:
    <<: *job
    # It starts as root only to become the owner of ./backups, who can then read the files.
    user: "0"
    entrypoint:
      - sh
      - -c
      - exec setpriv $$(stat -c '--reuid %u --regid %g' .) --clear-groups "$$@"
      - as-owner
    command:
      - sh
      - -c
      - while true; do if sh /etc/backup.sh; then sleep $$EVERY; else sleep $$RETRY; fi; done
    environment:
      <<: *job-environment
      EVERY: ${BACKUP_EVERY:-1d}
      RETRY: ${BACKUP_RETRY:-1m}
      KEEP_DAYS: ${BACKUP_KEEP_DAYS:-14}
    working_dir: /backups
    volumes: ["./backups:/backups", "./backup.sh:/etc/backup.sh:ro"]
    restart: unless-stopped

  # Only `run` starts these. As a dependency, `prepare` would come too late: `up` stops all outdated
  # containers before it starts any.
  prepare:
    <<: *job
    command: zraft cluster deploy --prepare
    profiles: [jobs]
  finish:
    <<: *job
    command: zraft cluster deploy --finish
    profiles: [jobs]
  zraft:  # docker compose run --rm zraft cluster status
    <<: *job
    entrypoint: [zraft]
    profiles: [jobs]

secrets:
  hosts: {file: keys/hosts.toml}
  admin: {file: keys/admin.zraft}
  app: {file: keys/app.zraft}

volumes:
  zraft-0:
  zraft-1:
  zraft-2:
