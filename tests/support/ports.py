"""Addresses and ports that tests in other processes do not get.

It is not enough to find a port free: another test may find it free too, before you listen or while
your node is down. So take an address of your own, or reserve the ports.
"""

import contextlib
import os
import socket
from collections.abc import Iterator

from zraft.cluster.connect.ports import can_bind
from zraft.topology.addresses import FIRST_PORT, PORTS_PER_CLUSTER

BLOCKS = range(12_000, FIRST_PORT, PORTS_PER_CLUSTER)  # neither zraft nor the kernel picks these


def own_address(number: int) -> str:
    """Return one of this process's loopback addresses, such as 127.8.15.`number`."""
    pid = os.getpid()
    return f"127.{1 + pid // 250 % 250}.{pid % 250}.{number}"


@contextlib.contextmanager
def reserved_ports() -> Iterator[int]:
    """Reserve a cluster's worth of ports on all addresses, and give the first one."""
    for first in BLOCKS:
        with socket.socket(type=socket.SOCK_DGRAM) as claim:
            try:
                claim.bind(("127.0.0.1", first))  # a lock that ends with its process
            except OSError:
                continue
            if all(can_bind(first + step, "0.0.0.0") for step in range(PORTS_PER_CLUSTER)):
                yield first
                return
    raise AssertionError("no free ports")
