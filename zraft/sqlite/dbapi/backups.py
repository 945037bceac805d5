"""Copies from one connection to another."""

import sqlite3
from collections.abc import Callable
from contextlib import closing

import apsw

Progress = Callable[[int, int, int], object]
"""Takes SQLite's status, the number of pages that remain, and that of all pages."""


def copy(
    source: apsw.Connection,
    name: str,
    target: apsw.Connection,
    pages: int,
    progress: Progress | None,
) -> None:
    """Copy a database into another connection of APSW, in steps of so many pages."""
    with target.backup("main", source, name) as backup:
        is_done = False
        while not is_done:
            is_done = backup.step(pages or -1)
            if progress is not None:
                status = apsw.SQLITE_DONE if is_done else apsw.SQLITE_OK
                progress(status, backup.remaining, backup.page_count)


def copy_to_sqlite3(
    source: apsw.Connection,
    name: str,
    target: sqlite3.Connection,
    pages: int,
    progress: Progress | None,
    sleep: float,
) -> None:
    """Copy a database through memory, because `sqlite3` has its own copy of the library."""
    with closing(sqlite3.connect(":memory:")) as between:
        between.deserialize(serialize(source, name))
        between.backup(target, pages=pages, progress=progress, sleep=sleep)


def serialize(db: apsw.Connection, name: str) -> bytes:
    """Return the bytes of a database, and never none in place of an error."""
    # SQLite takes the page size before it locks, and another connection may have changed that.
    if name in db.db_names():
        db.pragma("page_count", schema=name)
    contents: bytes | None = db.serialize(name)
    if contents is None:
        raise sqlite3.OperationalError(f"unable to serialize '{name}'")
    return contents
