"""Finds the local process at the other end of a connection, and its user."""

import os
import socket
import struct
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import NamedTuple

lazy import psutil

from zraft.system import IS_LINUX, processes

_AF_NETLINK = 16
_NETLINK_SOCK_DIAG = 4
_SOCK_DIAG_BY_FAMILY = 20
_REQUEST = 1
_ALL = 0xFFFFFFFF  # as the states of a socket; as its cookie, it means "none"
_HEADER = struct.Struct("=IHHII")
_ANSWER = struct.Struct("=xB62xII")  # of an `inet_diag_msg`: the state, the uid and the inode
_LISTENING = 10
_SOL_LOCAL, _LOCAL_PEERPID = 0, 2  # of macOS
RECENT = 16

Address = tuple[str, int]


class _Socket(NamedTuple):
    uid: int
    inode: int


class PeerProcesses:
    """Searches the descriptors of all processes, first of those that it found last."""

    def __init__(self) -> None:
        self._recent: list[int] = []

    def pid_of(self, peer: Address, local: Address) -> int | None:
        """Return the process that has the socket; None if it is remote, gone or another user's."""
        if IS_LINUX:
            try:
                has_it = partial(_has_descriptor, target=f"socket:[{_socket(peer, local).inode}]")
            except OSError:
                return None
        else:
            has_it = partial(_has_connection, ends=_unmapped(peer, local))
        for pid in chain(self._recent, _newest_first()):
            if has_it(pid):
                self._recent = [pid, *(one for one in self._recent if one != pid)][:RECENT]
                return pid
        return None

    def uid_of(self, peer: Address, local: Address) -> int | None:
        """Return the user who has the socket; None if it is remote or closed, or cannot be seen."""
        if IS_LINUX:
            with suppress(OSError):
                return _socket(peer, local).uid
        elif (pid := self.pid_of(peer, local)) is not None:
            with suppress(psutil.Error):
                return psutil.Process(pid).uids().effective
        return None


def pid_over_ipc(peer_address: str, descriptor: int) -> int | None:
    """Return the sender of a ZeroMQ frame, given its "Peer-Address" and its socket; None for tcp.

    libzmq ends that address with ":uid:gid:pid". On macOS it leaves the pid out.
    """
    host, *credentials = peer_address.split(":")
    if host not in {"", "localhost"} or len(credentials) != 3 or not credentials[0]:
        return None
    if sys.platform == "darwin":
        with suppress(OSError), socket.fromfd(descriptor, socket.AF_UNIX, socket.SOCK_STREAM) as it:
            return it.getsockopt(_SOL_LOCAL, _LOCAL_PEERPID)
    return int(credentials[2] or 0) or None


def _has_connection(pid: int, ends: list[Address]) -> bool:
    """Ask one process: macOS shows the sockets of all at once only to root."""
    with suppress(psutil.Error, OSError):
        for one in psutil.Process(pid).net_connections("tcp"):
            if _unmapped(*filter(None, [one.laddr, one.raddr])) == ends:  # a listener has one
                return True
    return False


def _unmapped(*addresses: Address) -> list[Address]:
    return [(host.removeprefix("::ffff:"), port) for host, port in addresses]


def _newest_first() -> Iterator[int]:
    yield from reversed(processes.all_pids())


def _has_descriptor(pid: int, target: str) -> bool:
    with suppress(OSError), os.scandir(f"/proc/{pid}/fd") as entries:
        for entry in entries:
            with suppress(OSError):  # it has just been closed
                if os.readlink(entry.path) == target:  # a Path for each is slow
                    return True
    return False


def _socket(source: Address, destination: Address) -> _Socket:
    """Ask the kernel for the socket with these addresses; see sock_diag(7)."""
    hosts = [host for host, _ in _unmapped(source, destination)]
    family = socket.AF_INET6 if ":" in hosts[0] else socket.AF_INET
    request = b"".join(
        [
            struct.pack("=BBxxI", family, socket.IPPROTO_TCP, _ALL),
            struct.pack("!HH", source[1], destination[1]),
            *(socket.inet_pton(family, host).ljust(16, b"\0") for host in hosts),
            struct.pack("=III", 0, _ALL, _ALL),
        ]
    )
    header = _HEADER.pack(_HEADER.size + len(request), _SOCK_DIAG_BY_FAMILY, _REQUEST, 0, 0)
    with socket.socket(_AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
        kernel.send(header + request)
        answer = kernel.recv(4096, socket.MSG_DONTWAIT)
    if _HEADER.unpack_from(answer)[1] != _SOCK_DIAG_BY_FAMILY:
        raise ProcessLookupError("this host has no such socket")
    state, uid, inode = _ANSWER.unpack_from(answer, _HEADER.size)
    # A closed socket reports uid 0. Once it is gone, a listener at its port may answer.
    if not inode or state == _LISTENING:
        raise ProcessLookupError("the socket is closed")
    return _Socket(uid, inode)
