"""Refuses a reverse that might take a new row for a deleted one.

Without AUTOINCREMENT, SQLite gives a new row the highest id plus one. So once the newest rows are
deleted, their ids are used again, and the result looks like an UPDATE. But a row that has stayed
proves that no id up to its own was reused. The ids above the highest such row are *doubtful*.

An id's *owner* is the table that has assigned it. Other tables have it through foreign keys.
The user can settle a doubt by naming a *natural key* of the owner, such as an email address.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator

from zraft.advice import quoted
from zraft.errors import ControlError
from zraft.sqlite.admin.undo.foreign_keys import ForeignKey
from zraft.sqlite.admin.undo.tables import (
    Change,
    Obstacle,
    Table,
    found_by,
    quote,
    same,
    values,
    working_on,
)
from zraft.sqlite.dbapi.connection import Connection

_LOWEST = -(2**63)


class ReusedIds:
    """The check for one commit. Only `check` reads the live database."""

    def __init__(
        self, changes: list[Change], keys: list[ForeignKey], natural_keys: dict[str, list[str]]
    ) -> None:
        self._changes, self._natural_keys = changes, natural_keys
        self._children = {key.child.name: key.child for key in keys}
        self._parents: dict[tuple[str, str], list[tuple[Table, str]]] = defaultdict(list)
        for key in keys:
            for own, theirs in zip(key.child_columns, key.parent_columns, strict=True):
                self._parents[key.child.name, own.lower()].append((key.parent, theirs))
        self._doubtful: dict[str, str | None] = {}
        self._replaced = {
            change.name: f"{ids} AND NOT {self._has_same_natural_key(change, 'o', 'n')}"
            for change in changes
            if change.updates and change.id and (ids := _perhaps_replaced(change))
        }

    def check(self) -> None:
        """Raise Obstacle if the reverse depends on a doubtful id."""
        self._doubtful.clear()
        for change in self._changes:
            with working_on(change.name):
                for column, owner in self._ids_in(change):
                    if doubt := self._doubt(owner, _relied_on(change, column), set()):
                        raise _obstacle(change, *doubt)
        if self._replaced:
            self._check_replaced()

    def _doubt(self, owner: Table, used: str, seen: set[str]) -> tuple[Table, int] | None:
        """Return a doubtful id that a query uses, or better the one that has made it doubtful."""
        ids = self._doubtful_ids(owner)
        if owner.name in seen or not ids or (found := _first(owner, used, ids)) is None:
            return None
        for column, parent in self._ids_in(owner):
            its = f"SELECT {column} AS id FROM main.{owner.sql_name} l WHERE l.{owner.id} = {found}"
            if cause := self._doubt(parent, its, seen | {owner.name}):
                return cause
        return owner, found

    def _check_replaced(self) -> None:
        """What later commits have given to a new row must not pass to the row that comes back."""
        tables = self._children | {change.name: change for change in self._changes}
        for table in tables.values():
            for column, owner in self._ids_in(table):
                if ids := self._replaced.get(owner.name):
                    later = f"SELECT {column} AS id FROM ({table.rows_only_in('main', 'after')})"
                    with working_on(table.name):
                        if (found := _first(table, later, ids)) is not None:
                            raise _obstacle(table, owner, found)

    def _ids_in(self, table: Table) -> list[tuple[str, Table]]:
        """Return the columns that have ids, each with the owner."""
        return [(one, owner) for one in table.columns for owner in self._owners(table, one, set())]

    def _owners(self, table: Table, column: str, seen: set[tuple[str, str]]) -> Iterator[Table]:
        if (place := (table.name, column.lower())) in seen:
            return
        seen.add(place)
        for parent, theirs in self._parents[place]:
            yield from self._owners(parent, theirs, seen)
        if not self._parents[place] and table.id and table.id.lower() == column.lower():
            yield table

    def _doubtful_ids(self, table: Table) -> str | None:
        """Return a query for the live ids that a later commit may have reused; None if none."""
        if table.name in self._doubtful:
            return self._doubtful[table.name]
        self._doubtful[table.name] = None  # foreign keys may form a cycle
        if _counts_up(table, "after", "main"):
            return None
        # The cart of a new user can equal that of a deleted one in all columns, so it is no proof.
        proofs = [same("n", "l", table.columns)] + [
            f"(l.{column} IN ({ids})) IS NOT 1"
            for column, owner in self._ids_in(table)
            if (ids := self._doubtful_ids(owner))
        ]
        stayed = values(
            table.db,
            f"SELECT n.{table.id} FROM after.{table.sql_name} n CROSS JOIN main.{table.sql_name} l"
            f" ON l.{table.id} = n.{table.id} WHERE {' AND '.join(proofs)} ORDER BY 1 DESC LIMIT 1",
        )
        self._doubtful[table.name] = (
            f"SELECT l.{table.id} FROM main.{table.sql_name} l"
            f" LEFT JOIN after.{table.sql_name} n ON n.{table.id} = l.{table.id}"
            f" WHERE l.{table.id} > {max(stayed, default=_LOWEST)}"
            f" AND NOT {self._has_same_natural_key(table, 'n', 'l')}"
        )
        return self._doubtful[table.name]

    def _has_same_natural_key(self, table: Table, a: str, b: str) -> str:
        if not (columns := self._natural_keys.get(table.name)):
            return "0"
        return f"({' AND '.join([same(a, b, columns), *(f'{a}.{x} NOT NULL' for x in columns)])})"


def find_natural_keys(db: Connection, names: Iterable[str]) -> dict[str, list[str]]:
    """Return the quoted columns of each table, given names such as `users.email`."""
    keys = defaultdict(list)
    for name in names:
        found = db.execute(
            "SELECT t.name, c.name FROM after.sqlite_schema t, pragma_table_info(t.name, 'after') c"
            " WHERE t.rootpage AND t.type = 'table' AND NOT c.pk"
            " AND t.name || '.' || c.name = ? COLLATE NOCASE",
            (name.encode(errors="replace").decode(),),
        ).fetchall()
        if not found:
            raise ControlError(
                f'"{name}" cannot be a natural key; nothing was undone',
                why="the database has no such column, or it is the primary key",
                try_="name a table and a column that tells its rows apart, such as users.email",
            )
        keys[found[0][0]].append(quote(found[0][1]))
    return keys


def _relied_on(change: Change, column: str) -> str:
    """Return a query for the ids by which the reverse finds a row, or which it writes back."""
    if column in change.key:
        return (
            f"SELECT {column} AS id FROM {change.new} UNION ALL SELECT {column} FROM {change.old}"
        )
    return (
        f"SELECT o.{column} AS id FROM {change.old} o WHERE NOT EXISTS"
        f" (SELECT 1 FROM {change.new} n"
        f" WHERE {found_by('n', 'o', change.key)} AND {same('o', 'n', [column])})"
    )


def _perhaps_replaced(change: Change) -> str | None:
    """Return a query for the ids that the commit itself may have reused; None if there are none.

    Whole rows are too much to ask for here, because a wrong UPDATE changes all of them. So a row
    has also stayed if it has kept a value that is its own, such as a name.
    """
    if change.id == change.rowid or _counts_up(change, "before", "after"):
        return None  # nothing refers to a bare rowid, and later changes to its row are refused
    db, key = change.db, change.id
    before, after = f"before.{change.sql_name}", f"after.{change.sql_name}"
    updated = f"SELECT n.{key} FROM {change.pairs}"
    [highest] = values(db, f"{updated} ORDER BY 1 DESC LIMIT 1")
    proofs = [
        f"SELECT {key} FROM {before} WHERE {key} NOT IN (SELECT {key} FROM {change.old})",
        *(
            f"SELECT o.id FROM (SELECT {key} AS id, {column} AS value FROM {before}"
            f" GROUP BY substr({column}, 1, 100) HAVING count(*) = 1) o"
            f" CROSS JOIN {after} n ON n.{key} = o.id"
            f" WHERE +n.{column} COLLATE BINARY = +o.value"
            f" AND +o.value COLLATE BINARY NOT IN (0, 1, '')"  # the usual defaults
            for column in sorted(change.columns, key=change.updated.__contains__)
            if column != key
        ),
    ]
    stayed = _LOWEST
    for proof in proofs:
        stayed = max([stayed, *values(db, f"{proof} ORDER BY 1 DESC LIMIT 1")])
        if stayed >= highest:
            return None
    return f"{updated} WHERE n.{key} > {stayed}"


def _counts_up(table: Table, earlier: str, later: str) -> bool:
    """Return whether a table has AUTOINCREMENT, and its counter was not reset in between."""
    column = str(table.id)[1:-1].replace('""', '"')
    if not table.db._db.column_metadata("after", table.name, column)[4]:
        return False
    counter = "SELECT total(seq) FROM {}.sqlite_sequence WHERE name = ?1"
    grown = f"SELECT ({counter.format(later)}) >= ({counter.format(earlier)})"
    return bool(values(table.db, grown, table.name)[0])


def _first(table: Table, used: str, ids: str) -> int | None:
    """Return one of the ids that a query uses, if it is among some others."""
    found = values(table.db, f"SELECT CAST(id AS INT) FROM ({used}) WHERE id IN ({ids}) LIMIT 1")
    return found[0] if found else None


def _obstacle(table: Table, owner: Table, doubtful_id: int) -> Obstacle:
    other = "" if table.name == owner.name else f', and rows of "{table.name}" depend on it'
    problem = f"it may be a new row that has reused the id of a deleted one{other}"
    obstacle = owner.obstacle(str(doubtful_id), problem)
    flag = f"--natural-key {quoted(f'{owner.name}.COLUMN')}"
    obstacle.advice = (f"if a column tells the rows apart, as an email address does, add {flag}",)
    return obstacle
