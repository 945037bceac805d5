"""The public API of replicated databases."""

from __future__ import annotations

from collections.abc import Mapping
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
from typing import ClassVar

from zraft.machine.database.connection import DatabaseConnection
from zraft.machine.database.machine import DatabaseMachine, tables_in_memory
from zraft.machine.objects.classes import Replicated


class Database(Replicated):
    """The base of a replicated class whose state is in SQLite's tables, on each node's disk.

        class Orders(zraft.Database):
            schema = {1: "CREATE TABLE orders (id INTEGER PRIMARY KEY, sku TEXT NOT NULL)"}

            @zraft.command
            def place(self, sku: str) -> int:
                return self.db.execute("INSERT INTO orders (sku) VALUES (?)", (sku,)).lastrowid

    Use it like any `Replicated` class, but without fields. A command is one transaction, which an
    exception rolls back. `Orders()` is a local object with its tables in memory, for unit tests.
    """

    schema: ClassVar[Mapping[int, str]] = {}
    """For a version of the class, the statements that lead to it. Each runs once, in order."""

    row_factory: ClassVar[type[Row] | None] = None
    """Set it to `sqlite3.Row` to read columns by name. Otherwise rows are tuples."""

    _zraft_durable: ClassVar[type] = DatabaseMachine

    @cached_property
    def db(self) -> DatabaseConnection:
        """The tables. It has `execute` and `executemany`, as a connection of `sqlite3` has."""
        tables = tables_in_memory(type(self))  # on a node, a subclass hides this property
        tables.begin_command(self._zraft_call.ctx)  # type: ignore[attr-defined]  # a slot
        tables.rules.is_local = True
        return tables.connection
