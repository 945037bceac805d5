"""The actions of foreign keys, such as ON DELETE CASCADE, as temporary triggers.

A script with DROP TABLE runs without foreign keys, and SQLite can switch them only between
transactions. These triggers give the other scripts of the same migration their actions back.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import groupby
from operator import attrgetter
from typing import NamedTuple

from zraft.machine.database.rules import RESERVED, Rules
from zraft.machine.database.tokens import quoted

_PASSIVE = {"NO ACTION", "RESTRICT"}  # the check at the end of the migration covers them
_KEYWORDS = {"NULL", "TRUE", "FALSE", "CURRENT_DATE", "CURRENT_TIME", "CURRENT_TIMESTAMP"}

# A key that names no columns of its parent refers to the primary key.
_LINKS = """
    SELECT child.name, link.id, link."table", link.on_update, link.on_delete, link."from",
        parent.name, own.dflt_value
    FROM sqlite_master child, pragma_foreign_key_list(child.name) link,
        pragma_table_info(link."table") parent, pragma_table_info(child.name) own
    WHERE child.type = 'table' AND own.name = link."from" COLLATE NOCASE
        AND coalesce(parent.name = link."to" COLLATE NOCASE, parent.pk = link.seq + 1)
    ORDER BY child.name, link.id, link.seq
"""


class Link(NamedTuple):
    """One column of a foreign key."""

    child: str
    key_number: int
    parent: str
    on_update: str
    on_delete: str
    column: str
    parent_column: str
    default: str | None


@contextmanager
def cascading(sqlite: sqlite3.Connection, rules: Rules) -> Iterator[None]:
    """Run the actions in this block, which must not change the schema; sqlite3.Error."""
    triggers = {f"{RESERVED}action_{n}": sql for n, sql in enumerate(_definitions(sqlite))}
    for name, definition in triggers.items():
        sqlite.execute(f"CREATE TEMP TRIGGER {name} {definition}")
    rules.own_triggers.update(triggers)
    yield  # after an error, the migration's rollback drops them
    for name in triggers:
        sqlite.execute(f"DROP TRIGGER temp.{name}")


def _definitions(sqlite: sqlite3.Connection) -> Iterator[str]:
    all_links = map(Link._make, sqlite.execute(_LINKS).fetchall())
    for _, group in groupby(all_links, attrgetter("child", "key_number")):
        links = [*group]
        parent = f"main.{quoted(links[0].parent)}"
        keys = [quoted(link.parent_column) for link in links]
        if (action := links[0].on_delete) not in _PASSIVE:
            yield f"AFTER DELETE ON {parent} BEGIN {_statement(links, action, is_delete=True)}; END"
        if (action := links[0].on_update) not in _PASSIVE:
            has_changed = " OR ".join(f"OLD.{key} IS NOT NEW.{key}" for key in keys)
            statement = _statement(links, action, is_delete=False)
            yield f"AFTER UPDATE ON {parent} WHEN {has_changed} BEGIN {statement}; END"


def _statement(links: list[Link], action: str, *, is_delete: bool) -> str:
    child = quoted(links[0].child)
    matches = (f"OLD.{quoted(link.parent_column)} = {quoted(link.column)}" for link in links)
    where = f"WHERE {' AND '.join(matches)}"
    if action == "CASCADE" and is_delete:
        return f"DELETE FROM {child} {where}"
    changes = ", ".join(f"{quoted(link.column)} = {_new_value(link, action)}" for link in links)
    return f"UPDATE {child} SET {changes} {where}"


def _new_value(link: Link, action: str) -> str:
    if action == "CASCADE":
        return f"NEW.{quoted(link.parent_column)}"
    if action == "SET NULL" or link.default is None:
        return "NULL"
    is_bare_word = link.default.isidentifier() and link.default.upper() not in _KEYWORDS
    return f"'{link.default}'" if is_bare_word else f"({link.default})"
