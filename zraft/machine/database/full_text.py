"""Full-text search with FTS5, from level 8 on.

FTS5 keeps an index in ordinary tables, its *shadow tables*. `_content` and `_docsize` have a row
for each document, and count in the digest. The layout of the others is SQLite's own affair.

FTS5 prepares its statements for these tables whenever it needs them, and the authorizer cannot tell
them from those of the class. So the class's statements are judged by their words.
"""

import re
from collections.abc import Iterable, Iterator
from functools import lru_cache
from itertools import pairwise

from zraft.machine.database.tokens import name_in, tokens_of

VIRTUAL = "CREATE VIRTUAL TABLE "
"""How SQLite records the definition of each virtual table."""

_LAYOUT = ("_data", "_idx", "_config")
_MAY_BE_REFUSED = re.compile(r"_(?:data|idx|config|content|docsize)|data_version|rank", re.I)
_BEFORE_TABLE = frozenset(
    "FROM JOIN INTO UPDATE TABLE REFERENCES IN ABORT FAIL IGNORE REPLACE ROLLBACK".split()
)
_CLAUSES = frozenset("FROM SELECT WHERE GROUP ORDER LIMIT SET VALUES RETURNING WINDOW ;".split())
_HARMLESS = frozenset({"merge", "integrity-check"})  # the other commands with a value are settings


def unsummed_tables(name: str) -> list[str]:
    """Return the tables of an index that are not in the digest."""
    return [name, *(name + suffix for suffix in _LAYOUT)]


class FullTextTables:
    """The FTS5 tables of a database, and the rules for statements that concern them."""

    def __init__(self) -> None:
        self.names: list[str] = []
        self.is_used = False
        """Whether there is such a table, or one is being created."""
        self.shadows: set[str] = set()
        """The names of their shadow tables, in lower case."""

    def load(self, defined: Iterable[tuple[str, str]]) -> None:
        """Take the name and the definition of each."""
        self.names = []
        self.shadows = set()
        for name, sql in defined:
            own = ["_docsize"] if _has_external_content(sql) else ["_docsize", "_content"]
            self.names.append(name)
            self.shadows.update(name.lower() + suffix for suffix in (*_LAYOUT, *own))
        self.is_used = bool(self.names)

    def judge(self, sql: str, *, is_migration: bool) -> str:
        """Return why a statement of the class is refused, or "". These texts are replicated."""
        if not _MAY_BE_REFUSED.search(sql):
            return ""
        tables, configured = _examine(sql)
        for table in tables:
            if table in self.shadows:
                return used_shadow(table)
            if table == "pragma_data_version":
                return "used PRAGMA data_version, which is not replicated"
        if configured in map(str.lower, self.names) and not is_migration:
            # FTS5 would remember the setting even if the command is undone, until a restart.
            return f"changed a setting of {configured}; do that in `schema`"
        return ""


def used_shadow(table: str) -> str:
    """Return the refusal of a statement that uses a shadow table."""
    return f"used {table}, which belongs to a full-text index"


def _has_external_content(sql: str) -> bool:
    """Such an index has no `_content`, so the class may have a table of that name."""
    tokens = [token.lower() for token in tokens_of(sql)]
    return ("content", "=") in pairwise(tokens)


@lru_cache(maxsize=128)
def _examine(sql: str) -> tuple[tuple[str, ...], str]:
    """Return the tables that a statement names, and the one whose settings it changes or ""."""
    tokens = tokens_of(sql)
    names = [name_in(token).lower() for token in tokens]
    if names[:1] == ["pragma"] and "data_version" in names:
        return ("pragma_data_version",), ""
    return (*(names[at] for at in _table_positions(tokens)),), _configured_table(names)


def _table_positions(tokens: list[str]) -> Iterator[int]:
    """Find the names of tables. A column, an index or a text may be called like a shadow table."""
    words = [token.upper() for token in tokens]
    clauses = [""]  # the present one, for each open parenthesis
    expects_table = False
    awaits_on = words[:1] == ["CREATE"] and not {"INDEX", "TRIGGER"}.isdisjoint(words[1:3])
    for at, word in enumerate(words):
        if expects_table:
            if word in {"IF", "NOT", "EXISTS", "."} or words[at + 1 : at + 2] == ["."]:
                continue
            yield at
        if word == "(":
            clauses.append("")
        elif word == ")" and len(clauses) > 1:
            clauses.pop()
        elif word in _CLAUSES:
            clauses[-1] = word
        expects_table = word in _BEFORE_TABLE or (word, clauses[-1]) == (",", "FROM")
        if awaits_on and word == "ON":
            awaits_on = False
            expects_table = True


def _configured_table(names: list[str]) -> str:
    """Recognize `INSERT INTO name (name, rank) VALUES ('setting', …)`."""
    for at, name in enumerate(names):
        if name == "rank" and at >= 4 and names[at + 1 : at + 2] == [")"]:
            table = names[at - 4]
            is_command = names[at - 3 : at] == ["(", table, ","]
            if is_command and _HARMLESS.isdisjoint(names[at + 4 : at + 5]):
                return table
    return ""
