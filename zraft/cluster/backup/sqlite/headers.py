"""The header of an application's SQLite file, on its way into a cluster and out again.

A node's file has zraft's own values there. So the import keeps the application's in a table, which
counts in the digest like any other, and `backup verify --extract` puts them back.
"""

import sqlite3
from contextlib import closing
from pathlib import Path

from zraft.cluster.backup.sqlite.schemas import own_names
from zraft.machine.database.tokens import quoted

TABLE = "zraft_header"

_OF_A_NEW_FILE = (0, 0, False)
_WAL_OFFSET = 18  # of the byte that is 2 in a file with a WAL


def keep_header(target: sqlite3.Connection, source: sqlite3.Connection, path: Path) -> None:
    """Store the header of `source`, which reads `path` or a copy of it; sqlite3.Error, OSError."""
    if "zraft_sum" in own_names(source):  # it is a node's file, or 0.8.0 has extracted it
        header = _kept_header(source)
    else:
        with path.open("rb") as file:  # an immutable connection does not tell the journal's mode
            has_wal = file.read(_WAL_OFFSET + 1)[_WAL_OFFSET:] == b"\2"
        select = "SELECT *, ? FROM pragma_user_version, pragma_application_id"
        header = source.execute(select, (has_wal,)).fetchone()
    target.execute(f"CREATE TABLE {TABLE} (user_version, application_id, has_wal)")
    target.execute(f"INSERT INTO {TABLE} VALUES (?, ?, ?)", header)
    target.commit()


def make_plain(path: Path) -> None:
    """Turn a closed copy of a node's file into the application's own; sqlite3.Error."""
    with closing(sqlite3.connect(path, isolation_level=None)) as sqlite:
        version, application, has_wal = _kept_header(sqlite)
        sqlite.execute("PRAGMA secure_delete = ON")  # zraft's tables have the results of commands
        sqlite.execute("BEGIN")
        for name in sorted(own_names(sqlite) & {TABLE, "zraft_notes", "zraft_sum"}):
            sqlite.execute(f"DROP TABLE {quoted(name)}")
        sqlite.execute(f"PRAGMA user_version = {version:d}")
        sqlite.execute(f"PRAGMA application_id = {application:d}")
        sqlite.execute("COMMIT")
        sqlite.execute(f"PRAGMA journal_mode = {'WAL' if has_wal else 'DELETE'}")


def _kept_header(sqlite: sqlite3.Connection) -> tuple[int, int, bool]:
    if TABLE not in own_names(sqlite):
        return _OF_A_NEW_FILE
    select = f"SELECT CAST(user_version AS INT), CAST(application_id AS INT), has_wal FROM {TABLE}"
    version, application, has_wal = sqlite.execute(select).fetchone() or _OF_A_NEW_FILE
    return version or 0, application or 0, has_wal
