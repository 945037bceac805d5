"""The first process of a host in a test, in namespaces of its own: sets the host up and stays.

    python boot.py FD DIRECTORY ADDRESS

It hands the other end of the network device to the test, over the socket FD, and then one of the
host's sockets for each byte that asks for it. It ends when FD is closed. The kernel then kills
every process of the host, so nothing outlives the test, however it ends.
"""

import fcntl
import os
import signal
import socket
import struct
import subprocess
import sys
import uuid
from pathlib import Path

TUNSETIFF = 0x400454CA
IFF_TUN, IFF_NO_PI = 1, 0x1000

SET_UP = """
set -e
mount --bind "$1/boot_id" /proc/sys/kernel/random/boot_id
mount --bind "$1/resolv.conf" /etc/resolv.conf
mount --bind "$1/hosts" /etc/hosts
mount -t tmpfs shm /dev/shm  # faketime names its files there by a pid, which hosts repeat
ip link set lo up
ip address add "$2" dev eth0
ip link set eth0 up
ip route add default dev eth0
"""


def main() -> None:
    """Set the host up and wait for its end."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for the test, which ends its hosts
    to_test = socket.socket(fileno=int(sys.argv[1]))
    directory, address = Path(sys.argv[2]), sys.argv[3]
    (directory / "boot_id").write_text(f"{uuid.uuid4()}\n")  # whoever looks sees a new start
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_CLOEXEC)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"eth0", IFF_TUN | IFF_NO_PI))
    subprocess.run(["sh", "-c", SET_UP, "sh", directory, address], check=True)
    socket.send_fds(to_test, [b"up"], [device])
    os.close(device)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # orphans leave no zombies
    while kind := to_test.recv(1):
        with socket.socket(socket.AF_INET, socket.SocketKind(kind[0])) as made:
            socket.send_fds(to_test, [kind], [made.fileno()])


if __name__ == "__main__":
    main()
