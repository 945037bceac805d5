"""The public API of replicated databases."""

from collections.abc import Mapping
from contextlib import AbstractContextManager
from functools import cached_property

# A proxy looks for the classes of exceptions in the modules of its class's bases.
from sqlite3 import (  # noqa: F401
    DatabaseError,
    DataError,
    IntegrityError,
    InterfaceError,
    OperationalError,
    ProgrammingError,
    Row,
)
from typing import Any, ClassVar

from zraft.machine.database.connection import DatabaseConnection
from zraft.machine.database.local import LocalTables
from zraft.machine.database.machine import DatabaseMachine
from zraft.machine.objects.classes import Replicated


class Database(Replicated):
    """The base of a replicated class whose state is in SQLite's tables, on each node's disk.

        class Orders(zraft.Database):
            schema = {1: "CREATE TABLE orders (id INTEGER PRIMARY KEY, sku TEXT NOT NULL)"}

            @zraft.command
            def place(self, sku: str) -> int:
                return self.db.execute("INSERT INTO orders (sku) VALUES (?)", (sku,)).lastrowid

            @zraft.query
            def count(self) -> int:
                return self.db.execute("SELECT count(*) FROM orders").fetchone()[0]

    Use it like any `Replicated` class, but without fields. A command is one transaction, which an
    exception rolls back, so never call `commit`. To change the tables, add a version to `schema`.

    Run the class with `zraft.start(objects=[Orders])`, and call it through `client.proxy(Orders)`.
    `Orders()` is a local object with its tables in memory, for unit tests.
    """

    __slots__ = ("_zraft_tables",)

    schema: ClassVar[Mapping[int, str]] = {}
    """For a version of the class, the statements that lead to it. Each runs once, in order."""

    row_factory: ClassVar[type[Row] | None] = None
    """Set it to `sqlite3.Row` to read columns by name. Otherwise rows are tuples."""

    _zraft_durable: ClassVar[type] = DatabaseMachine

    @cached_property
    def db(self) -> DatabaseConnection:
        """The tables. It has `execute` and `executemany`, as a connection of `sqlite3` has."""
        return _local_tables(self).connect()  # on a node, a subclass hides this property

    def _zraft_local_call(self, *, writes: bool) -> AbstractContextManager[None]:
        return _local_tables(self).call(writes=writes)


def _local_tables(database: Any) -> LocalTables:
    if not hasattr(database, "_zraft_tables"):
        database._zraft_tables = LocalTables(type(database), database._zraft_call.ctx)
    tables: LocalTables = database._zraft_tables
    return tables
