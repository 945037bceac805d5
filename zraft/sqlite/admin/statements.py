"""Runs the SQL of the shell. As in `sqlite3`'s, each statement commits unless BEGIN came first."""

import re
from typing import Any, NamedTuple

from zraft.errors import ControlError
from zraft.sqlite.admin.catalog import exists
from zraft.sqlite.admin.failures import NoSuchDatabase, explained
from zraft.sqlite.admin.local_files import heed_signals
from zraft.sqlite.connecting import open_in
from zraft.sqlite.store.database import StoredDatabase

_SETTING = re.compile(r"PRAGMA\b[^=]*=", re.IGNORECASE)


class Result(NamedTuple):
    """What a statement has returned."""

    columns: list[str]
    rows: list[tuple[Any, ...]]


class Statements:
    """A connection on which a missing database can be created, but does not read as empty."""

    def __init__(self, database: StoredDatabase, wait_s: float) -> None:
        self._name = database.name
        self.is_missing = not exists(database)
        with explained(self._name, "nothing was done"):
            self._connection = open_in(
                database.cluster, self._name, timeout=wait_s, isolation_level=None
            )
        heed_signals(self._connection._db)  # through the DB-API, Ctrl-C would become an SQL error

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction waits for its COMMIT."""
        return self._connection.in_transaction

    def run(self, statement: str) -> Result:
        """Run one statement, and return all its rows."""
        try:
            result = self._run(statement)
        except ControlError as error:
            if error.why.startswith("no such table") and self._is_still_missing():
                raise NoSuchDatabase(self._name) from None
            raise
        if result.columns and not _SETTING.match(statement) and self._is_still_missing():
            raise NoSuchDatabase(self._name)
        return result

    def _run(self, statement: str) -> Result:
        with explained(self._name, "the statement failed"):
            cursor = self._connection.execute(statement)
            return Result([column[0] for column in cursor.description or ()], cursor.fetchall())

    def _is_still_missing(self) -> bool:
        self.is_missing = self.is_missing and self._run("PRAGMA page_count").rows == [(0,)]
        return self.is_missing

    def close(self) -> None:
        """Roll an open transaction back, and give up its write lock."""
        with explained(self._name, "the shell did not end cleanly"):
            self._connection.close()
