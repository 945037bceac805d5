"""The kernel's byte counts of a tcp connection, which show progress within one message.

ZeroMQ delivers a message whole, and says nothing until then. On a slow link that can take longer
than any timeout. Where the counts cannot be had, on ipc or on a system other than Linux, `traffic`
returns None, and only whole messages count as progress (ADR 25).
"""

import _socket  # gevent and eventlet replace the class in `socket`
import socket
import struct
import sys
from typing import NamedTuple

from zraft.system.interrupts import raise_if_interrupt

FLOW_BYTES = 1000
"""Less than this is no progress: it may be a small message that is about to be delivered."""

_TCP_INFO = struct.Struct("=68xII44xQQ8xII")  # of `struct tcp_info`, since Linux 4.6


class Traffic(NamedTuple):
    """What one connection has carried so far."""

    local_port: int
    remote: object  # the other side's address
    acked_bytes: int
    received_bytes: int
    unsent_bytes: int  # the link or the receiver has not let them leave yet
    queue_ms: int = 0  # what queues may add to a round trip, by the kernel's estimate


class _BorrowedSocket(_socket.socket):
    __del__ = _socket.socket.detach  # in C, so that no interrupt can close libzmq's descriptor


def traffic(fd: int) -> Traffic | None:
    """Return the counts of one of libzmq's descriptors; None if there are none.

    libzmq may have closed it, and the number may be in use again: check the addresses.
    """
    if sys.platform != "linux":
        return None
    kind = socket.SOCK_STREAM | socket.SOCK_NONBLOCK  # or Python might change the mode
    try:
        connection = _BorrowedSocket(socket.AF_INET, kind, 0, fd)
        info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
        rtt_us, deviation_us, acked, received, unsent, min_rtt_us = _TCP_INFO.unpack(info)
        queue_ms = max(0, rtt_us + 4 * deviation_us - min_rtt_us) // 1000  # as in RFC 6298
        port = connection.getsockname()[1]
        return Traffic(port, connection.getpeername(), acked, received, unsent, queue_ms)
    except (OSError, ValueError, struct.error) as error:
        raise_if_interrupt(error)
        return None
