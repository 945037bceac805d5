"""Finds the rows that the reverse of a commit leaves without a parent.

SQLite's own enforcement would cascade, and its `foreign_key_check` reads whole tables. Here, `c` is
a child, `p` its parent, and `k` the key of a changed row.
"""

from collections.abc import Iterator
from itertools import groupby
from typing import NamedTuple

from zraft.sqlite.admin.undo.tables import Change, Table, found_by, quote, values, working_on
from zraft.sqlite.dbapi.connection import Connection


class _ForeignKey(NamedTuple):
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
        return (
            f"SELECT {self.child.describe('c')}, {', '.join(f'quote({c})' for c in columns)}"
            f" FROM {children.replace(_SCHEMA, schema)}"
            f" WHERE {' AND '.join(f'{column} NOT NULL' for column in columns)} AND NOT EXISTS"
            f" (SELECT 1 FROM {schema}.{self.parent.sql_name} p WHERE {self.refers('+')})"
        )


_SCHEMA = "\0"  # stands for the name of a schema, because no other name has it


def check_foreign_keys(db: Connection, changes: list[Change]) -> None:
    """Refuse a row without a parent, unless it had none before the commit either."""
    changed = {change.name: change for change in changes}
    for key in _foreign_keys(db, changed):
        for children in _endangered(key, changed):
            orphans = f"{key.orphans('main', children)} EXCEPT {key.orphans('before', children)}"
            with working_on(key.child.name):
                found = values(db, f"{orphans} LIMIT 1")
            if found:
                problem = f'its foreign key would refer to a missing row of "{key.parent.name}"'
                raise key.child.obstacle(found[0], problem)


def _foreign_keys(db: Connection, changed: dict[str, Change]) -> Iterator[_ForeignKey]:
    rows = db.execute(
        'SELECT c.name, p.name, f.id, f."from", f."to"'
        " FROM after.sqlite_schema c, pragma_foreign_key_list(c.name, 'after') f"
        " JOIN after.sqlite_schema p ON p.name = f.\"table\" COLLATE NOCASE AND p.type = 'table'"
        " WHERE c.type = 'table' ORDER BY c.name, f.id, f.seq"
    ).fetchall()
    for (child, parent, _), group in groupby(rows, lambda row: row[:3]):
        if child in changed or parent in changed:
            own, theirs = zip(*(row[3:] for row in group), strict=True)
            target = Table(db, parent)
            to = [quote(name) for name in theirs] if theirs[0] else target.primary_key
            if len(to) == len(own):  # SQLite accepts such a mismatch, but cannot enforce it
                yield _ForeignKey(Table(db, child), target, [quote(name) for name in own], to)


def _endangered(key: _ForeignKey, changed: dict[str, Change]) -> Iterator[str]:
    """Yield the joins that give the children which may have lost their parents."""
    children = f"{_SCHEMA}.{key.child.sql_name} c"
    child, parent = changed.get(key.child.name), changed.get(key.parent.name)
    if child and (child.inserts or _may_update(child, key.child_columns)):
        yield f"{child.old} k CROSS JOIN {children} ON {found_by('c', 'k', child.key)}"
    if parent and (parent.deletes or _may_update(parent, key.parent_columns)):
        yield (
            f"{parent.new} k CROSS JOIN after.{parent.sql_name} p"
            f" ON {found_by('p', 'k', parent.key)} JOIN {children} ON {key.refers()}"
        )


def _may_update(change: Change, columns: list[str]) -> bool:
    """A generated column is not among those that are known to stay."""
    staying = {column.lower() for column in change.columns if column not in change.updated}
    return bool(change.updates) and any(column.lower() not in staying for column in columns)
