"""What Django's backend and SQLAlchemy's dialects share. This imports neither framework."""

import os
import re
import sqlite3
from typing import Any

from zraft.sqlite import connecting
from zraft.sqlite.dbapi.connection import Connection

TIMEOUT_S = 20.0
"""This wait for the lock outlasts a killed writer's lease, and ends before gunicorn's 30 s."""

PING = "PRAGMA schema_version"
"""A statement that needs the cluster. `SELECT 1` does not."""

_FILE_SUFFIX = re.compile(r"\.(db|sqlite)3?(_|$)")  # pytest-django may append "_gw0"


def connect(database: str, **options: Any) -> Connection:
    """Open a database whose name comes from a setting that used to name a file.

    `app.db` is a valid name. But if the cluster has no such database, the user has most likely not
    moved the file in yet, and the application would start again from nothing.
    """
    connection: Connection = connecting.connect(database, **options)
    try:
        if looks_like_file(database) and is_empty(connection):
            name = database.partition(".")[0]
            raise sqlite3.ProgrammingError(
                f'"{database}" looks like a file, and the cluster has no database of that name.'
                f' Use a name such as "{name}". Unless `zraft sqlite list` shows that already,'
                " move the file in, from its directory (with Flask, instance/):"
                f" {connecting.import_command(name, database, options.get('cluster'))}"
            )
    except BaseException:
        connection.close()
        raise
    return connection


def looks_like_file(name: str | os.PathLike[str]) -> bool:
    """Return whether a name is a path, or ends as the files of SQLite usually do."""
    return not isinstance(name, str) or os.sep in name or bool(_FILE_SUFFIX.search(name))


def is_empty(connection: Connection) -> bool:
    """Return whether nothing was ever committed to a database."""
    return connection.execute("PRAGMA page_count").fetchall() == [(0,)]


def needs_new_connection(error: BaseException | None) -> bool:
    """Return whether a pool should give up the connection that has raised an error.

    That is so for every kind of SQLITE_IOERR, because a client with an access file cannot tell a
    restore from an outage. A new connection costs little.
    """
    code: int = getattr(error, "sqlite_errorcode", 0)
    return code & 0xFF == sqlite3.SQLITE_IOERR
