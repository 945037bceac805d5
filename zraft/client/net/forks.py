"""Noticing a fork without Python's hooks, which a server that forks in C does not run (uWSGI).

On Linux, `os.getpid` is a system call, and too slow for each request. But the kernel can give each
child an empty copy of a page.
"""

import mmap
import os
import sys
from contextlib import suppress
from typing import Protocol

MADV_WIPEONFORK = 18  # Linux 4.14; the mmap module has no name for it


class ForkFlag(Protocol):
    """`flag[0]` is true in the process that made it, and false in every fork of it."""

    def __getitem__(self, position: int, /) -> int: ...


class _PidFlag:
    def __init__(self) -> None:
        self._pid = os.getpid()

    def __getitem__(self, position: int, /) -> int:
        return os.getpid() == self._pid


def fork_flag() -> ForkFlag:
    """Return a flag of this process."""
    if sys.platform == "linux":
        with suppress(OSError):  # some sandboxes lack it
            page = mmap.mmap(-1, mmap.PAGESIZE, mmap.MAP_PRIVATE)
            page.madvise(MADV_WIPEONFORK)
            page[0] = 1
            return page
    return _PidFlag()


def is_uwsgi_master() -> bool:
    """Return whether this is a master of uWSGI, which should have no other thread.

    If one holds or awaits the GIL at a fork, that worker hangs before it runs any Python. And a
    reload closes all descriptors, at which a thread that uses libzmq aborts the master.
    """
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "masterpid"):
        return False
    return uwsgi.worker_id() == 0 and uwsgi.masterpid() in {0, os.getpid()}  # no mule
