"""Refuses a reverse that might take a new row for a deleted one.

A new row with the id of a deleted one looks like an UPDATE. So two kinds of ids are *doubtful*:

- That of a row which has lost what told it apart. A table may have been emptied and filled again,
  and the counter of AUTOINCREMENT may have been reset and have grown back.
- Without AUTOINCREMENT, all above the highest row that has stayed. SQLite gives a new row the
  highest id plus one, so it reuses these in ordinary work.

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
            change.name: ids
            for change in changes
            if change.updates and change.id and (ids := self._perhaps_replaced(change))
        }

    def check(self) -> None:
        """Raise Obstacle if the reverse depends on a doubtful id."""
        self._doubtful.clear()
        for change in self._changes:
            with working_on(change.name):
                for column, owner in self._ids_in(change):
                    used = _relied_on(change, column)
                    if doubt := self._doubt(owner, used, set()):
                        raise _obstacle(change, *doubt)
                    edits = self._edits(owner, used, "after", "main")
                    if found := values(owner.db, f"SELECT id FROM ({edits}) WHERE is_new LIMIT 1"):
                        raise _obstacle(change, owner, found[0])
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
        is_owner = not self._parents[place] or table.name in self._natural_keys
        if is_owner and table.id and table.id.lower() == column.lower():
            yield table

    def _doubtful_ids(self, table: Table) -> str | None:
        """Return a query for the live ids above the highest row that has stayed, or None."""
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

    def _perhaps_replaced(self, change: Change) -> str | None:
        """Return a query for the ids that the commit itself may have reused; None if none."""
        if change.id == change.rowid:
            return None  # nothing refers to a bare rowid, and later changes to its row are refused
        if _counts_up(change, "before", "after") and change.name not in self._natural_keys:
            return None
        db, edits = change.db, quote(f"zraft edits {change.name}")
        changed = f"SELECT {change.id} FROM {change.old}"
        db.execute(
            f"CREATE TEMP TABLE {edits} AS {self._edits(change, changed, 'before', 'after')}"
        )
        # A wrong UPDATE may have changed all rows, so one that is not new has stayed too.
        stayed = values(db, f"SELECT id FROM {edits} WHERE NOT is_new ORDER BY 1 DESC LIMIT 1")
        stayed += values(
            db,
            f"SELECT {change.id} FROM before.{change.sql_name}"
            f" WHERE {change.id} NOT IN ({changed}) ORDER BY 1 DESC LIMIT 1",
        )
        ids = f"SELECT id FROM {edits} WHERE ifnull(is_new, id > {max(stayed, default=_LOWEST)})"
        return ids if values(db, f"{ids} LIMIT 1") else None

    def _edits(self, table: Table, ids: str, earlier: str, later: str) -> str:
        """Return a query for those of some rows that differ in two states: `id` and `is_new`.

        A row is new if its natural key has changed, or else a value in a unique index, or else all
        the values that no other row had. If it had no such value, `is_new` is NULL.
        """
        key, rows = table.id, f"{earlier}.{table.sql_name}"
        columns = [column for column in table.columns if column != key]
        natural = self._natural_keys.get(table.name, [])
        unique = _unique_columns(table) if later == "main" else []  # a mistake may change these

        def was_its_own(column: str) -> str:  # SQLite runs this once, and only if a row needs it
            start = f"substr({column}, 1, 100)"
            return (
                f"a.{key} IN (SELECT {key} FROM {rows}"
                f" WHERE {start} IN (SELECT {start} FROM {rows} WHERE {key} IN edited)"
                f" AND +{column} COLLATE BINARY NOT IN (0, 1, '')"  # the usual defaults
                f" GROUP BY {start} HAVING count(*) = 1)"
            )

        kept = {column: same("a", "b", [column]) for column in columns}
        cases = [
            f"WHEN {self._has_same_natural_key(table, 'a', 'b')} THEN 0",
            *(f"WHEN NOT {kept[x]} THEN 1" for x in natural),
            *(f"WHEN NOT {kept[x]} AND a.{x} NOT NULL THEN 1" for x in unique),
            *(f"WHEN {kept[x]} AND {was_its_own(x)} THEN 0" for x in columns),
            *(f"WHEN NOT {kept[x]} AND {was_its_own(x)} THEN 1" for x in columns),
        ]
        pairs = f"{rows} a CROSS JOIN {later}.{table.sql_name} b ON b.{key} = a.{key}"
        return (
            f"WITH edited AS MATERIALIZED (SELECT a.{key} FROM {pairs}"
            f" WHERE a.{key} IN ({ids}) AND NOT {same('a', 'b', table.columns)})"
            f" SELECT a.{key} AS id, CASE {' '.join(cases)} END AS is_new"
            f" FROM {pairs} WHERE a.{key} IN edited"
        )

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
        if not (found and Table(db, found[0][0]).id):
            raise ControlError(
                f'"{name}" cannot be a natural key; nothing was undone',
                why="it must be a column of a table whose ids SQLite assigns, and not that id",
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


def _unique_columns(table: Table) -> list[str]:
    """Return the stored columns that are a part of a unique index."""
    names = values(
        table.db,
        "SELECT c.name FROM pragma_index_list(?, 'after') i, pragma_index_info(i.name, 'after') c"
        ' WHERE i."unique" AND c.name NOT NULL',
        table.name,
    )
    return [
        column for column in map(quote, names) if column in table.columns and column != table.id
    ]


def _counts_up(table: Table, earlier: str, later: str) -> bool:
    """Return whether a table has AUTOINCREMENT, and nothing shows a reset of its counter."""
    column = str(table.id)[1:-1].replace('""', '"')
    if not table.db._db.column_metadata("after", table.name, column)[4]:
        return False
    if len({values(table.db, f"PRAGMA {x}.schema_version")[0] for x in (earlier, later)}) > 1:
        return False  # a migration copies a table, and the copy counts on from its highest row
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
