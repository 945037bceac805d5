"""Hides the statistics of ANALYZE, because SQLite has no switch for them.

They may date from a time when a table had one row. SQLite then reads that table in full for each
row of a join, instead of using its key.
"""

from contextlib import closing
from pathlib import Path

import apsw

from zraft.sqlite.dbapi.connection import Connection

_FIND = "SELECT 1 FROM main.sqlite_schema WHERE name = 'sqlite_stat1'"
# The rows keep their sizes, so no page moves. The changed tables are found by their pages.
_HIDE = "UPDATE main.sqlite_stat1 SET tbl = zeroblob(octet_length(tbl))"


def hide_in_copy(path: Path) -> None:
    """Change the file."""
    with closing(apsw.Connection(str(path))) as copy:
        if copy.execute(_FIND).fetchall():
            copy.execute(f"PRAGMA synchronous = OFF; {_HIDE}")


def hide_from_connection(db: Connection) -> None:
    """Leave the database as it is. That needs the write lock for a moment."""
    if db.execute(_FIND).fetchall():
        db.execute("BEGIN IMMEDIATE")
        db.execute(_HIDE)
        db.execute("PRAGMA writable_schema = RESET")
        db.execute(_FIND).fetchall()  # loads the schema and the statistics again
        db.execute("ROLLBACK")
