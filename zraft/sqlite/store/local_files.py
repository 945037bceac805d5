"""Local files, which this copy of SQLite must not share with that of `sqlite3`.

The locks on a file belong to the process. So two copies of SQLite do not see each other's locks,
and the first to close the file drops them all. It may then delete a WAL that the other still
writes to, whose commits are lost. https://www.sqlite.org/howtocorrupt.html describes that.
"""

import functools
import gc
import io
import os
import sqlite3
import sys
import weakref
from contextlib import suppress
from typing import Any

import apsw

from zraft.client.net.threads import Process
from zraft.sqlite.file_uris import parse_uri
from zraft.sqlite.store import errors

_paths: dict[weakref.ref[LocalFile], str] = {}
"""Those of the open files. APSW drops a file when SQLite closes it."""


class LocalFile(apsw.VFSFile):
    """A file of an attached database, or the target of `VACUUM INTO`."""

    def __init__(self, path: str, name: str | apsw.URIFilename | None, flags: list[int]) -> None:
        is_database = bool(flags[0] & apsw.SQLITE_OPEN_MAIN_DB)
        if not self._claim(path, is_database):
            gc.collect()  # a connection of `sqlite3` is a cycle, so a forgotten one is still open
            if not self._claim(path, is_database):
                raise errors.cannot_open(
                    f"this process already has {path} open, as with sqlite3. Two copies of SQLite"
                    " would lose each other's commits to it, so close the other connection or"
                    " descriptor first"
                )
        if flags[0] & apsw.SQLITE_OPEN_WAL:
            _watch_sqlite3()
        super().__init__("", name, flags)

    def _claim(self, path: str, is_database: bool) -> bool:
        """Note the file as ours; return False instead if another copy of SQLite may have it."""
        with Process.lock:  # or another thread's new descriptor could count as a foreign one
            if is_database and not _is_ours(path) and _is_open_elsewhere(path):
                return False
            _paths[weakref.ref(self, _paths.pop)] = path
            return True


def _is_ours(path: str) -> bool:
    return path in _paths.copy().values()


def _is_open_elsewhere(path: str) -> bool:
    """Return whether the process has a descriptor of the file that may be SQLite's."""
    descriptors = set()
    with suppress(OSError):  # the file is new
        if not (wanted := os.stat(path)).st_size:  # as from `tempfile.mkstemp`
            return False
        for descriptor in map(int, os.listdir("/dev/fd")):
            with suppress(OSError):  # it was closed meanwhile
                if os.path.samestat(os.fstat(descriptor), wanted):
                    descriptors.add(descriptor)
    # Python's own files, such as a `NamedTemporaryFile`, have no locks of SQLite.
    for one in gc.get_objects() if descriptors else ():
        if type(one) is io.FileIO:
            with suppress(ValueError):  # it is closed
                descriptors.discard(one.fileno())
    return bool(descriptors)


@functools.cache
def _watch_sqlite3() -> None:
    """Only for a WAL, which holds its locks even while idle: an audit hook stays for ever."""
    sys.addaudithook(_refuse_sqlite3)


def _refuse_sqlite3(event: str, arguments: tuple[Any, ...]) -> None:
    if event != "sqlite3.connect":
        return
    with suppress(TypeError, ValueError):  # `sqlite3` has its own words for what is no path
        file = parse_uri(arguments[0]).file
        if file and _is_ours(f"{os.path.realpath(file)}-wal"):
            raise sqlite3.OperationalError(
                f"a connection of zraft.sqlite has attached {file}. Two copies of SQLite would"
                " lose each other's commits to it, so DETACH it first"
            )
