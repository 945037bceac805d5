"""The digest of a database: the sum of a hash of each row. Pages differ from node to node.

Temporary triggers keep the sum in a table, so SQLite itself undoes it with each statement or
command that it undoes. Except for `recounts`, a scan never replaces the sum, or damage would
become part of it. Snapshots store the sum: never change the hash.
"""

import sqlite3
from hashlib import blake2b
from typing import NamedTuple

from zraft.machine.database.connection import words_of
from zraft.machine.database.full_text import VIRTUAL, unsummed_tables
from zraft.machine.database.recounts import Miscounts
from zraft.machine.database.rules import RESERVED, Rules
from zraft.machine.database.tokens import quoted
from zraft.machine.database.triggers import Triggers
from zraft.protocol.entries import pack

MASK = (1 << 62) - 1  # SQLite's integers are signed, and must not overflow
MAX_ARGUMENTS = 100  # of one function; SQLite allows 127
LAST_ROWID = 2**63 - 1
"""After this one, SQLite draws new rowids at random."""
LAST_COUNTED_ROWID = 2**63 - 2**48
"""An AUTOINCREMENT that ran out would look like a full disk, on every node."""
ROWID_TOO_LARGE = "used a rowid near 2**63, after which SQLite cannot count on"

_EMPTY_STATE = blake2b(digest_size=7)  # a copy costs less than a new one


class Table(NamedTuple):
    """A table of the class."""

    name: str
    columns: tuple[str, ...]
    defaults: tuple[str | None, ...]
    has_rowid: bool
    autoincrements: bool
    draws: bool  # whether a default may use random numbers

    def hash_of(self, prefix: str) -> str:
        """Return the expression for the hash of a row, such as that with the prefix "NEW."."""
        values = [quoted(self.name, "'"), f"{prefix}_rowid_" if self.has_rowid else "0"]
        return _hashed(values + [_canonical(prefix + quoted(name)) for name in self.columns])

    def has_hashes_of(self, old: Table) -> bool:
        """Return whether the ALTER TABLE that made this of `old` left each row's hash the same."""
        added = self.defaults[len(old.columns) :]
        is_null = all(default is None or default.upper() == "NULL" for default in added)
        return len(self.columns) >= len(old.columns) and is_null


def _canonical(value: str) -> str:
    """A text need not be UTF-8, and a trigger may see 1.0 or -0.0 where a scan sees 1 or 0."""
    whole = f"CAST({value} AS INTEGER)"
    return (
        f"CASE typeof({value}) WHEN 'text' THEN CAST({value} AS BLOB)"
        f" WHEN 'real' THEN CASE WHEN {value} = {whole} THEN {whole} ELSE {value} END"
        f" ELSE {value} END"
    )


def _hashed(values: list[str]) -> str:
    starts = range(MAX_ARGUMENTS, len(values), MAX_ARGUMENTS)
    rest = [_hashed(values[start : start + MAX_ARGUMENTS]) for start in starts]
    return f"zraft_hash({', '.join(values[:MAX_ARGUMENTS] + rest)})"


def _hash(*values: object) -> int | None:
    """NULLs at the end do not count, so that ADD COLUMN needs no scan."""
    if not values or values[-1] is None:
        end = len(values)
        while end and values[end - 1] is None:
            end -= 1
        if not end:
            return None
        values = values[:end]
    state = _EMPTY_STATE.copy()
    state.update(pack(values))
    return int.from_bytes(state.digest())


class RowSums:
    """Maintains the table `zraft_sum`. The methods raise sqlite3.Error."""

    def __init__(self, sqlite: sqlite3.Connection, rules: Rules) -> None:
        self._sqlite = sqlite
        self._reader = sqlite.cursor()  # of the sum, after each command; a new one costs more
        self._rules = rules
        self.miscounts = Miscounts(sqlite, rules)
        self._described: dict[tuple[str, str], Table] = {}  # by name and definition
        self._watched = 0  # how many tables have triggers
        sqlite.create_function("zraft_hash", -1, _hash, deterministic=True)
        sqlite.create_function("zraft_refuse_rowid", 0, lambda: rules.refuse(ROWID_TOO_LARGE))

    def read(self) -> int:
        """Return the sum."""
        rows = self._reader.execute("SELECT value FROM zraft_sum").fetchall()
        if not rows or type(rows[0][0]) is not int:
            raise sqlite3.DatabaseError("the sum of the rows is missing")
        return rows[0][0]

    def add(self, amount: int) -> None:
        """Change the sum, for rows that no trigger has seen."""
        self._sqlite.execute(f"UPDATE zraft_sum SET value = (value + ?) & {MASK}", (amount & MASK,))

    def scan(self, table: Table) -> int:
        """Return the sum of a table's rows, as they are stored."""
        select = f"SELECT {table.hash_of('')} FROM {quoted(table.name)} NOT INDEXED"
        return sum(row[0] for row in self._sqlite.execute(select))

    def scan_all(self) -> int:
        """Return the sum of all rows, as they are stored."""
        return sum(map(self.scan, self.tables().values())) & MASK

    def last_definition(self) -> int:
        """Return a mark for `tables`."""
        return self._sqlite.execute("SELECT max(rowid) FROM sqlite_master").fetchone()[0] or 0

    def tables(self, after: int = 0) -> dict[str, Table]:
        """Return the tables that count in the sum, by name; only those defined after a mark."""
        select = "SELECT name, sql FROM sqlite_master WHERE type = 'table' AND rowid > ?"
        defined = self._sqlite.execute(select, (after,)).fetchall()
        indexes = [name for name, sql in defined if sql.startswith(VIRTUAL)]
        skipped = {"sqlite_sequence", "zraft_sum", "zraft_notes"}.union(
            *map(unsummed_tables, indexes)
        )
        found = {}
        for name, sql in defined:
            if name not in skipped:
                if (name, sql) not in self._described:
                    self._described[name, sql] = self._describe(name, sql)
                found[name] = self._described[name, sql]
        for name in indexes:
            if sizes := found.get(f"{name}_docsize"):  # a third column would name a segment
                found[sizes.name] = sizes._replace(columns=("id", "sz"), defaults=(None, None))
        return found

    def _describe(self, name: str, sql: str) -> Table:
        info = self._sqlite.execute(f"PRAGMA table_info({quoted(name)})").fetchall()
        _, columns, _, _, defaults, _ = zip(*info, strict=True)
        # Only a table WITHOUT ROWID is an index itself.
        key = self._sqlite.execute(f"PRAGMA index_info({quoted(name)})").fetchall()
        counts = "AUTOINCREMENT" in words_of(sql)
        draws = "random" in "".join(filter(None, defaults)).lower()
        return Table(name, columns, defaults, not key, counts, draws)

    def _defined(self, kind: str) -> list[tuple[str, str, str]]:
        select = "SELECT name, tbl_name, sql FROM sqlite_master WHERE type = ?"
        return self._sqlite.execute(select, (kind,)).fetchall()

    def has_other_temporary_objects(self) -> bool:
        """Return whether there are any besides zraft's own triggers."""
        select = f"SELECT 1 FROM sqlite_temp_master WHERE name NOT GLOB '{RESERVED}*'"
        return bool(self._sqlite.execute(select).fetchall())

    def drop_triggers(self) -> None:
        """Drop the triggers, which would stand in the way of ALTER TABLE."""
        for (name,) in self._sqlite.execute("SELECT name FROM sqlite_temp_master").fetchall():
            self._sqlite.execute(f"DROP TRIGGER temp.{name}")
        self._watched = 0

    def create_triggers(self) -> None:
        """Create the triggers for the present tables, and tell the rules of the schema."""
        self.drop_triggers()
        for table in self.tables().values():
            self.watch(table, with_sum=True)
        self.miscounts.create_triggers()
        self.load_class_triggers()
        self.load_full_text()

    def watch(self, table: Table, *, with_sum: bool) -> None:
        """Create the triggers that guard a table's rowids, and perhaps keep its sum.

        They run before those of the class.
        """
        bodies = {}
        if with_sum:
            new, old = table.hash_of("NEW."), table.hash_of("OLD.")
            if table.has_rowid:
                new = f"iif(NEW._rowid_ = {LAST_ROWID}, zraft_refuse_rowid(), {new})"
            changes = {"INSERT": f"+ {new}", "UPDATE": f"+ {new} - {old}", "DELETE": f"- {old}"}
            for event, change in changes.items():
                bodies[f"AFTER {event}"] = f"UPDATE zraft_sum SET value = (value {change}) & {MASK}"
        elif table.has_rowid:
            guard = f"SELECT zraft_refuse_rowid() WHERE NEW._rowid_ = {LAST_ROWID}"
            bodies["AFTER INSERT"] = bodies["AFTER UPDATE"] = guard
        if table.autoincrements:  # even a row that OR IGNORE skips advances the counter
            guard = f"SELECT zraft_refuse_rowid() WHERE NEW._rowid_ >= {LAST_COUNTED_ROWID}"
            bodies["BEFORE INSERT"] = bodies["BEFORE UPDATE"] = guard
        for when, body in bodies.items():
            name = f"{RESERVED}{self._watched}_{when.replace(' ', '_')}"
            on = f"{when} ON main.{quoted(table.name)}"
            self._sqlite.execute(f"CREATE TEMP TRIGGER {name} {on} BEGIN {body}; END")
            self._rules.own_triggers.add(name)
        self._watched += 1

    def load_class_triggers(self) -> None:
        """Tell the rules which triggers the class has."""
        defined = [(name, table, words_of(sql)) for name, table, sql in self._defined("trigger")]
        self._rules.triggers = Triggers()
        self._rules.triggers.load(self._sqlite, defined)

    def load_full_text(self) -> None:
        """Tell the rules which full-text indexes the class has."""
        select = (
            f"SELECT name, sql FROM sqlite_master WHERE type = 'table' AND sql GLOB '{VIRTUAL}*'"
        )
        self._rules.full_text.load(self._sqlite.execute(select))
