"""Finds the rows that the reverse of a commit leaves without a parent.

SQLite's own enforcement would cascade, and its `foreign_key_check` reads whole tables. Here, `c` is
a child, `p` its parent, and `k` the key of a changed row.
"""

from collections.abc import Iterator
from contextlib import suppress
from functools import cache, partial
from itertools import groupby
from typing import NamedTuple

from zraft.sqlite.admin.undo.tables import (
    Change,
    Obstacle,
    Table,
    found_by,
    quote,
    values,
    working_on,
)
from zraft.sqlite.dbapi.connection import Connection


class ForeignKey(NamedTuple):
    """The names of its columns are quoted."""

    child: Table
    parent: Table
    child_columns: list[str]
    parent_columns: list[str]

    def refers(self, sign: str = "") -> str:
        """With the sign "+", the parent's index is used, and without it the child's."""
        pairs = zip(self.parent_columns, self.child_columns, strict=True)
        return " AND ".join(f"p.{to} = {sign}c.{column}" for to, column in pairs)

    def orphans(self, schema: str, children: str) -> str:
        """Return a query for those of some children that have no parent."""
        columns = [f"c.{column}" for column in self.child_columns]
        # A function's result has no collation or affinity, so those of the parent apply.
        sought = ", ".join(f"ifnull({column}, NULL)" for column in columns)
        keys = ", ".join(f"p.{column}" for column in self.parent_columns)
        parents = f"SELECT {keys} FROM {schema}.{self.parent.sql_name} p"
        return (
            f"SELECT {self.child.describe('c')}, {', '.join(f'quote({c})' for c in columns)}"
            f" FROM {children} WHERE {' AND '.join(f'{column} NOT NULL' for column in columns)}"
            # IN makes the index that the parent may lack. NOT IN would search it for NULLs.
            f" AND CASE WHEN ({sought}) IN ({parents}) THEN 0 ELSE 1 END"
        )


def foreign_keys(db: Connection) -> Iterator[ForeignKey]:
    """Yield those of all tables."""
    rows = db.execute(
        'SELECT c.name, p.name, f.id, f."from", f."to"'
        " FROM after.sqlite_schema c, pragma_foreign_key_list(c.name, 'after') f"
        " JOIN after.sqlite_schema p ON p.name = f.\"table\" COLLATE NOCASE AND p.type = 'table'"
        " WHERE c.type = 'table' ORDER BY c.name, f.id, f.seq"
    ).fetchall()
    table = cache(partial(Table, db))
    for (child, parent, _), group in groupby(rows, lambda row: row[:3]):
        own, theirs = zip(*(row[3:] for row in group), strict=True)
        with suppress(Obstacle), working_on(parent):  # a virtual table of the program's module
            to = [quote(name) for name in theirs] if theirs[0] else table(parent).primary_key
            if len(to) == len(own):  # SQLite accepts such a mismatch, but cannot enforce it
                yield ForeignKey(table(child), table(parent), [quote(name) for name in own], to)


def check_foreign_keys(db: Connection, changes: list[Change], keys: list[ForeignKey]) -> None:
    """Refuse a row without a parent, unless it had none before the commit either."""
    changed = {change.name: change for change in changes}
    for key in keys:
        with working_on(key.child.name):
            now, then = (_endangered(key, changed, schema) for schema in ("main", "before"))
            for live, old in zip(now, then, strict=True):
                orphans = f"{key.orphans('main', live)} EXCEPT {key.orphans('before', old)}"
                if found := values(db, f"{orphans} LIMIT 1"):
                    problem = f'its foreign key would refer to a missing row of "{key.parent.name}"'
                    raise key.child.obstacle(found[0], problem)


def _endangered(key: ForeignKey, changed: dict[str, Change], schema: str) -> Iterator[str]:
    """Yield the joins that give the children which may have lost their parents."""
    children, parents = f"{schema}.{key.child.sql_name} c", f"after.{key.parent.sql_name} p"
    child, parent = changed.get(key.child.name), changed.get(key.parent.name)
    if child and (child.inserts or _may_update(child, key.child_columns)):
        yield f"{child.old} k CROSS JOIN {children} ON {found_by('c', 'k', child.key)}"
    if parent and (parent.deletes or _may_update(parent, key.parent_columns)):
        from_parents = (
            f"{parent.new} k CROSS JOIN {parents} ON {found_by('p', 'k', parent.key)}"
            f" CROSS JOIN {children} ON {key.refers()}"
        )
        from_children = (
            f"{children} CROSS JOIN {parents} ON {key.refers('+')}"
            f" CROSS JOIN {parent.new} k ON {found_by('k', 'p', parent.key)}"
        )
        # An index of the children may be missing, or have another type or collation than the
        # parent's column. Then they are read once, and not once for each parent.
        plan = parent.db.execute(f"EXPLAIN QUERY PLAN SELECT 1 FROM {from_parents}")
        is_indexed = any(
            step.startswith("SEARCH c ") and step.count("=?") >= len(key.child_columns)
            for *_, step in plan.fetchall()
        )
        yield from_parents if is_indexed else from_children


def _may_update(change: Change, columns: list[str]) -> bool:
    """A generated column is not among those that are known to stay."""
    staying = {column.lower() for column in change.columns if column not in change.updated}
    return bool(change.updates) and any(column.lower() not in staying for column in columns)
