"""The tables of a local object, such as `Orders()` in a unit test."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any
from weakref import WeakSet

from zraft import clock
from zraft.machine.base import Ctx, stamp_of, stamped
from zraft.machine.database.connection import DatabaseConnection
from zraft.machine.database.machine import tables_in_memory
from zraft.machine.database.mistakes import find_mistakes
from zraft.machine.database.rules import COMMAND, OWN, QUERY, Rules
from zraft.machine.database.tables import Tables
from zraft.machine.load import warn_of_mistake

_examined: WeakSet[type] = WeakSet()


class LocalTables:
    """Creates the tables at their first use. Each statement is a transaction of its own."""

    def __init__(self, kind: Any, ctx: Ctx) -> None:
        self._kind = kind
        self._ctx = ctx
        self._tables: Tables | None = None
        self._mode = COMMAND  # between calls too, so that a test can fill the tables

    def connect(self) -> DatabaseConnection:
        """Return `self.db`."""
        if self._tables is None:
            _warn_of_mistakes(self._kind)
            self._tables = tables_in_memory(self._kind)
            self._tables.rules.is_local = True
            self._tables.functions.ctx = self._ctx
            self._begin(self._mode)
        return self._tables.connection

    @contextmanager
    def call(self, *, writes: bool) -> Iterator[None]:
        """Put the rules of a command or a query in force."""
        self._begin(COMMAND if writes else QUERY)
        try:
            yield
        finally:
            self._mode = COMMAND
            if self._tables is not None:
                self._end(self._tables.rules)

    def _end(self, rules: Rules) -> None:
        rules.mode = COMMAND
        if table := rules.changed_by_query:
            rules.changed_by_query = ""
            warn_of_mistake(self._kind, f"db: a query changed {table}, which a cluster refuses")

    def _begin(self, mode: str) -> None:
        self._mode = mode
        if self._tables is not None:
            self._tables.rules.mode = OWN
            # As on a node, last_insert_rowid() and changes() do not depend on earlier commands.
            self._tables.sqlite.execute("REPLACE INTO zraft_sum SELECT * FROM zraft_sum")
            self._tables.rules.mode = mode


def _warn_of_mistakes(kind: Any) -> None:
    """Give a node's warnings, once for each class: a unit test is often the first to fail."""
    if kind not in _examined:
        with closing(tables_in_memory(kind)) as tables:
            ctx = stamped((0, 0, 0), stamp_of(clock.wall_time_ns()))
            for mistake in find_mistakes(tables, kind.schema, ctx):
                warn_of_mistake(kind, mistake)
        _examined.add(kind)
