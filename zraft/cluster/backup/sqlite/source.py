"""Reads an SQLite file without changing it, or the files beside it.

Even a read-only connection writes to `-shm`, and creates that file and `-wal` if they are missing.
Only an `immutable` one leaves everything alone, but it ignores a WAL and a journal. So if the file
has one of those, SQLite recovers a copy. No lock is taken, so a change meanwhile is detected.
"""

import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from zraft.advice import quoted
from zraft.errors import LockedError
from zraft.storage.files import DiskStep

COPY_NAME = "source.sqlite"

_LOGS = ("-wal", "-journal")

_Stamps = dict[str, tuple[int, int, int]]  # by suffix: size, time of the last change, inode


@contextmanager
def unchanging(path: Path) -> Iterator[None]:
    """Raise LockedError if a program has written to a database before the block ended."""
    real = path.resolve()
    with DiskStep("read", path):
        before = _stamps(real)
    try:
        yield
    except Exception:
        _check_unchanged(real, before)  # a write in between looks like damage
        raise
    _check_unchanged(real, before)


def committed_uri(path: Path, scratch: Path) -> str:
    """Return the URI of a database with all that is committed in an `unchanging` file."""
    return f"{committed_file(path, scratch).as_uri()}?immutable=1"


def committed_file(path: Path, scratch: Path) -> Path:
    """Return an `unchanging` file itself, or a copy with all that its WAL or journal commits.

    Raises:
        StorageError: it cannot be read, or its copy has no room in `scratch`.
    """
    real = path.resolve()  # SQLite puts the WAL beside the target of a link
    with DiskStep("read", path):
        suffixes = [*_stamps(real)]
    return _recovered_copy(real, suffixes, scratch) if len(suffixes) > 1 else real


def _stamps(path: Path) -> _Stamps:
    stamps = {}
    for suffix in ("", *_LOGS):
        with suppress(FileNotFoundError):
            found = Path(f"{path}{suffix}").stat()
            if found.st_size:
                stamps[suffix] = found.st_size, found.st_mtime_ns, found.st_ino
    return stamps


def _recovered_copy(path: Path, suffixes: list[str], scratch: Path) -> Path:
    copy = scratch / COPY_NAME
    for suffix in suffixes:
        with DiskStep(f"copy {path}{suffix} to", scratch):
            shutil.copyfile(f"{path}{suffix}", f"{copy}{suffix}")
    with closing(sqlite3.connect(copy)) as sqlite:
        sqlite.execute("PRAGMA synchronous = OFF")
        sqlite.execute("PRAGMA journal_mode = DELETE")  # rolls a journal back, or applies a WAL
    return copy


def _check_unchanged(path: Path, before: _Stamps) -> None:
    with DiskStep("read", path):
        after = _stamps(path)
    if after != before:
        raise LockedError(
            f"{path} changed while it was read; nothing was imported",
            why="a program still writes to it, and the cluster would lack those writes",
            try_=(
                "stop that program, and repeat this",
                f"sqlite3 {quoted(path)} '.backup copy.sqlite'    makes a copy for a trial",
            ),
        )
