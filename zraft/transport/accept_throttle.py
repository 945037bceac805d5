"""Throttling of libzmq's accept loop, for which libzmq has no option.

libzmq's I/O thread accepts every connection, even while our loop is busy or not scheduled. When the
descriptors run out, it aborts the process (ipc) or spins (tcp). Unbinding does not help, because it
also ends the existing connections, and closing connections afterwards cannot keep up with a burst.

That thread accepts one connection each time epoll reports the listening socket, so this module
changes the socket's entry in libzmq's epoll set. With EPOLLONESHOT, the kernel reports it once
until it is rearmed; further connections wait in the backlog, where they cost no descriptor. The
entry holds a libzmq pointer that must be preserved: it is read from /proc/self/fdinfo (proc(5)) and
passed back through ctypes, since `select.epoll` would overwrite it. ADR 16 describes the
alternatives, and the fallback where this is not possible.
"""

import contextlib
import functools
import os
import re
import struct
from collections.abc import Callable, Iterator
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

from zraft import clock

REGISTER_TIMEOUT_MS = 2000  # libzmq's thread registers a socket just after `bind` returns
_EPOLL_CTL_MOD = 3
_EPOLLIN, _EPOLLONESHOT = 1, 1 << 30  # `select` has these only on Linux
# Packed on all of x86. Under `setarch`, uname gives another member of the same family.
_EPOLL_EVENT = struct.Struct("=IQ" if re.match(r"x86|i\d86", os.uname().machine) else "@IQ")
_ENTRY = re.compile(r"^tfd:\s+(\d+) events:\s+(\w+) data:\s+(\w+)", re.MULTILINE)


class AcceptSwitch(NamedTuple):
    """The entry of a listening socket in libzmq's epoll set; valid until the socket is closed."""

    epoll_fd: int
    listening_fd: int
    data: int

    def accept_all(self) -> None:
        """Let libzmq accept whatever arrives."""
        self._set(_EPOLLIN)

    def accept_one(self) -> None:
        """Let libzmq accept one connection, and then no more."""
        self._set(_EPOLLIN | _EPOLLONESHOT)

    def accept_none(self) -> None:
        """Leave new connections in the backlog."""
        self._set(0)

    def _set(self, events: int) -> None:
        if (modify := _load_modify()) is not None:
            modify(self.epoll_fd, self.listening_fd, _EPOLL_EVENT.pack(events, self.data))


@functools.cache
def _load_modify() -> Callable[[int, int, bytes], None] | None:
    """Return a function that replaces an entry of an epoll set; None if Python lacks ctypes."""
    try:
        import ctypes  # most processes never come near their limit
    except ImportError:
        return None
    epoll_ctl = ctypes.CDLL(None, use_errno=True).epoll_ctl

    def modify(epoll_fd: int, fd: int, event: bytes) -> None:
        if epoll_ctl(epoll_fd, _EPOLL_CTL_MOD, fd, event) < 0:
            code = ctypes.get_errno()
            raise OSError(code, os.strerror(code))

    return modify


def find_switch(listening_fd: int) -> AcceptSwitch | None:
    """Return the switch of a socket that libzmq listens on.

    Returns None if this libzmq does not use epoll, a sandbox does not show the entries, or Python
    lacks ctypes.
    """
    if find_spec("_ctypes") is None:
        return None
    deadline_ms = clock.now_ms() + REGISTER_TIMEOUT_MS
    while True:
        sets = dict(_epoll_sets())
        for epoll_fd, text in sets.items():
            for fd, events, data in _ENTRY.findall(text):
                if int(fd) == listening_fd and int(events, 16) & _EPOLLIN:
                    return AcceptSwitch(epoll_fd, listening_fd, int(data, 16))
        if not any("tfd:" in text for text in sets.values()) or clock.now_ms() >= deadline_ms:
            return None
        clock.pause(1)


def _epoll_sets() -> Iterator[tuple[int, str]]:
    """Yield each epoll descriptor of this process, and the kernel's list of its entries."""
    try:
        names = os.listdir("/proc/self/fd")
    except OSError:
        return
    for name in names:
        with contextlib.suppress(OSError):  # closed meanwhile
            if os.readlink(f"/proc/self/fd/{name}") == "anon_inode:[eventpoll]":
                yield int(name), Path(f"/proc/self/fdinfo/{name}").read_text()
