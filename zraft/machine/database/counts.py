"""Keeps `SELECT count(*) FROM table` from blocking a node.

SQLite counts a whole table in one step of its program, and so without its progress handler. So a
query in the node first *walks* each table that its statement would count: it skips all rows, which
the handler can interrupt. A count reads the same pages as the walk, and does less. So after a walk
that was quick, the count is quick too.
"""

import sqlite3
from typing import Any

from zraft.machine.database.rules import OWN, QUERY, Rules
from zraft.machine.database.tokens import find_tokens, quoted
from zraft.machine.inner_iterations import inner_iterations

MAX_CHANGES = 10_000
"""Of rows, after which a table is walked again. Each adds at most one page that a count reads."""

MAX_STATEMENTS = 128

_SELECTS = {("SELECT",), ("WITH",), ("VALUES",)}


class Counts:
    """Finds and walks the tables that the statements of queries count, for one schema."""

    def __init__(self, sqlite: sqlite3.Connection, rules: Rules) -> None:
        self._sqlite = sqlite
        self._rules = rules
        self._walked_at: dict[str, int] = {}  # by table: `total_changes` then
        self._counted: dict[str, list[str]] = {}  # by statement
        self._views_count: bool | None = None

    def walk(self, sql: str, words: tuple[str, ...], parameters: Any) -> None:
        """Call this before a query's statement; sqlite3.Error, also for an interruption."""
        if self._views_count is None:
            views = "SELECT 1 FROM sqlite_master WHERE type = 'view' AND sql LIKE '%count%'"
            self._views_count = bool(self._select(views))
        if words[:1] not in _SELECTS or not (self._views_count or "COUNT" in words):
            return
        if sql not in self._counted:
            if len(self._counted) >= MAX_STATEMENTS:
                self._counted.clear()
            self._counted[sql] = self._find_tables(sql, parameters)
        changes = self._sqlite.total_changes
        for table in self._counted[sql]:
            if changes - self._walked_at.get(table, -MAX_CHANGES) >= MAX_CHANGES:
                self._select(f"SELECT 1 FROM {quoted(table)} LIMIT 1 OFFSET {2**62}")
                if inner_iterations.host is None:  # with a host, even a long walk reaches its end
                    self._walked_at[table] = changes

    def _find_tables(self, sql: str, parameters: Any) -> list[str]:
        """This fails as the statement itself would, as for a wrong name or parameter."""
        start = next((token.start() for token in find_tokens(sql) if token[0] != ";"), 0)
        explain = f"{QUERY}EXPLAIN {sql[start:]}"
        program = self._sqlite.execute(explain, parameters).fetchall()
        root_pages = {}  # by cursor
        tables = []
        for _, operation, cursor, root_page, *_ in program:
            if operation == "OpenRead":
                root_pages[cursor] = root_page
            elif operation == "Count" and cursor in root_pages:
                owner = f"SELECT tbl_name FROM sqlite_master WHERE rootpage = {root_pages[cursor]}"
                tables += [name for (name,) in self._select(owner)]
        return tables

    def _select(self, sql: str) -> list[Any]:
        self._rules.mode = OWN
        try:
            return self._sqlite.execute(sql).fetchall()
        finally:
            self._rules.mode = QUERY
