"""Descriptors by which one thread ends the wait of another: an eventfd on Linux, else a pipe.

`open_wakeup` returns the descriptors to close. After `post` on the last of them, the first is
readable until `drain`. None of these blocks, and gevent and eventlet replace none of their calls.
"""

import os
import sys
from contextlib import suppress
from functools import partial

if sys.platform == "linux":
    DESCRIPTORS = 1  # of a wakeup; also of those that libzmq makes for itself
    post, drain = os.eventfd_write, os.eventfd_read
    open_placeholder = os.eventfd  # called with 0, it occupies a descriptor

    def open_wakeup() -> tuple[int, ...]:
        """Return an eventfd."""
        return (os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC),)

else:
    DESCRIPTORS = 2
    open_placeholder = partial(os.open, os.devnull)

    def open_wakeup() -> tuple[int, ...]:
        """Return both ends of a pipe."""
        ends = os.pipe()
        for end in ends:
            os.set_blocking(end, False)
        return ends

    def post(fd: int, count: int, /) -> None:
        """Make the other end readable."""
        with suppress(BlockingIOError):  # full, and so it is
            os.writev(fd, [bytes(count)])

    def drain(fd: int, /) -> int:
        """Take what was posted; BlockingIOError if there is nothing."""
        return os.readv(fd, [bytearray(4096)])
