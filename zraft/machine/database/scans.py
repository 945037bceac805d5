"""A *scan* reads all pages, indexes and rows of a database, and compares the rows with their sum.

A node scans a copy of its file, so that commands go on meanwhile
(`zraft.node.server.user_code.databases.scans`).
"""

import errno
import re
import shutil
import sqlite3
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple, Protocol

from zraft.errors import StateFilesError, UnusableStateError
from zraft.faults.sqlite_files import FILE_NAME
from zraft.machine.base import Steps
from zraft.machine.database.file import write_file
from zraft.machine.database.row_sums import MASK
from zraft.machine.database.tables import Tables
from zraft.machine.database.tokens import quoted
from zraft.system.disk_space import spare_bytes

MALFORMED = MASK + 1
"""The code of all damage that SQLite notices."""

# Some versions of SQLite say this about sound rows that are older than one of their columns.
# The sum covers all values.
_ABOUT_A_VALUE = re.compile(r"(NUMERIC|TEXT|NULL|non-\w+) value in ")


class Finding(NamedTuple):
    """The result of a scan.

    `code` is 0 for sound tables, `MALFORMED`, or the difference between the rows and their sum.
    Commands change both alike, so scans at different entries find the same difference.
    """

    code: int
    why: str = ""


def scan(tables: Tables) -> Finding:
    """Scan open tables; StateFilesError if they cannot be read."""
    try:
        with tables.as_failures(), _interruptible():
            if remark := _first_remark(tables.sqlite):
                return Finding(MALFORMED, remark)
            for name in map(quoted, tables.rules.full_text.names):  # SQLite 3.44 does this itself
                tables.sqlite.execute(f"INSERT INTO {name} ({name}) VALUES ('integrity-check')")
            scanned = tables.sums.scan_all()
    except UnusableStateError as error:
        return Finding(MALFORMED, error.why)
    if difference := (scanned - tables.sum) & MASK:
        return Finding(difference, "a row is damaged, or was changed by another program")
    return Finding(0)


def _first_remark(sqlite: sqlite3.Connection) -> str:
    sqlite.execute("PRAGMA ignore_check_constraints = ON")  # they may use random()
    with closing(sqlite.execute(f"PRAGMA integrity_check({2**31 - 1})")) as rows:
        remark = next((text for (text,) in rows if not _ABOUT_A_VALUE.match(text)), "ok")
    sqlite.execute("PRAGMA ignore_check_constraints = OFF")
    return "" if remark == "ok" else " ".join(remark.split())[:200]


@contextmanager
def _interruptible() -> Iterator[None]:
    """Raise a Ctrl-C that came in a callback. sqlite3 drops it, and its error looks like damage."""
    try:
        yield
    except sqlite3.OperationalError as error:
        if str(error) in {"interrupted", "user-defined function raised exception"}:
            raise KeyboardInterrupt from None
        raise


# Copies


def copy_directory(directory: Path) -> Path:
    """Return where the copy of the database in a directory is scanned."""
    return directory.with_name(f"{directory.name}.scan.tmp")


def write_copy(directory: Path, chunks: Iterable[bytes]) -> Steps[None]:
    """Store the frozen file of the database in a directory as its copy; OSError."""
    if spare_bytes(directory) < (directory / FILE_NAME).stat().st_size:
        raise OSError(errno.ENOSPC, "the disk has no room for a copy")
    copy_directory(directory).mkdir(0o700, exist_ok=True)
    # SQLite's check reads single pages, in an order that defeats the kernel's read-ahead.
    for _ in write_file(copy_directory(directory), chunks, stays_cached=True):
        if spare_bytes(directory) < 0:  # writes have taken the room meanwhile
            raise OSError(errno.ENOSPC, "the disk has no room for the rest of the copy")
        yield


def remove_copy(directory: Path) -> None:
    """Delete the copy of the database in a directory, if there is one."""
    shutil.rmtree(copy_directory(directory), ignore_errors=True)


def scan_copy(directory: Path) -> Finding:
    """Scan the copy of the database in a directory, and delete it; OSError."""
    try:
        with closing(Tables(copy_directory(directory) / FILE_NAME, None)) as tables:
            return scan(tables)
    except UnusableStateError as error:
        return Finding(MALFORMED, error.why)
    except StateFilesError as error:
        raise OSError(error.why) from error
    finally:
        remove_copy(directory)


class Scanner(Protocol):
    """Runs `scan_copy`, in a node without blocking it."""

    def __call__(self, directory: Path, on_progress: Callable[[], None], /) -> Steps[Finding]:
        """Yield until there is a finding; OSError. Closing the generator ends the scan.

        It calls `on_progress` in each step that finds the scan further on.
        """
        ...


def scan_in_one_step(directory: Path, _on_progress: Callable[[], None]) -> Steps[Finding]:
    """Implement `Scanner` without another process, as the simulator needs it."""
    yield
    return scan_copy(directory)
