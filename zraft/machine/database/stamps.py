"""The *stamp* of a database's file says which build of SQLite has computed its indexes.

    application_id   30 bits of a hash of SQLite's version and compile options, then 1 bit:
                     whether the sum of the rows is known to be exact

Builds differ in their functions: with ICU, `lower` also changes letters beyond ASCII. An index that
another build has computed would miss rows. So a file with another stamp, or with none, gets such
indexes anew when it is opened. No command can read the stamp, and no digest covers an index.
"""

import sqlite3
from collections.abc import Iterator
from functools import cache
from zlib import crc32

from zraft.errors import LevelError
from zraft.machine.build import sqlite_build

_IS_EXACT = 1
_BUILD_BITS = 2**31 - 2
_STAMP_BYTES = slice(68, 72)  # of the file's header
_OF_THE_INDEX = {sqlite3.SQLITE_ERROR, sqlite3.SQLITE_CONSTRAINT}

# Indexes with an expression (-2), a condition, or a column that is generated when it is read (2).
_COMPUTED_INDEXES = """
    SELECT DISTINCT found.name
    FROM sqlite_master owner, pragma_index_list(owner.name) found,
        pragma_index_xinfo(found.name) part
    WHERE owner.type = 'table' AND (
        part.cid = -2 OR found.partial
        OR part.cid IN (SELECT cid FROM pragma_table_xinfo(owner.name) WHERE hidden = 2)
    )
"""


@cache
def _own_build() -> int:
    return crc32(sqlite_build().encode()) & _BUILD_BITS


def _read(sqlite: sqlite3.Connection) -> int:
    stamp: int = sqlite.execute("PRAGMA application_id").fetchone()[0]
    return stamp


def has_exact_sum(sqlite: sqlite3.Connection) -> bool:
    """Return whether the rows were counted by the rules of level 8 alone."""
    return bool(_read(sqlite) & _IS_EXACT)


def mark_exact_sum(sqlite: sqlite3.Connection) -> None:
    """Record that, as a part of the open transaction."""
    sqlite.execute(f"PRAGMA application_id = {_read(sqlite) | _IS_EXACT}")


def without_stamp(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Yield a copy of a file for a member that may run 0.7.0, which would keep a stale stamp."""
    while not (first := bytearray(next(chunks))):
        yield b""
    first[_STAMP_BYTES] = bytes(4)
    yield bytes(first)
    yield from chunks


def adopt_indexes(sqlite: sqlite3.Connection, name: str) -> None:
    """Compute the indexes that depend on the build, unless this one has done so.

    Raises:
        LevelError: this build cannot make one of them. Close the database, to undo the rest.
        sqlite3.Error: the file has failed.
    """
    stamp = _read(sqlite)
    if stamp & _BUILD_BITS == _own_build():
        return
    sqlite.execute("BEGIN")
    for (index,) in sqlite.execute(_COMPUTED_INDEXES).fetchall():
        try:
            sqlite.execute('REINDEX main."{}"'.format(index.replace('"', '""')))
        except sqlite3.Error as error:
            if getattr(error, "sqlite_errorcode", 0) & 0xFF not in _OF_THE_INDEX:
                raise
            raise LevelError(
                f"this build of SQLite cannot use the index {index} of {name}",
                why=f"another build has made it, and version {sqlite3.sqlite_version} here says:"
                f" {error}. No data was lost",
                try_="use the version and the compile options of SQLite that the other hosts have",
            ) from None
    sqlite.execute(f"PRAGMA application_id = {_own_build() | stamp & _IS_EXACT}")
    sqlite.execute("COMMIT")
