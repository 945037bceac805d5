"""The differences between the schema of an SQLite file and that of a class.

The cluster gets the class's schema. So a difference is fatal if it would lose or change a value,
or invent one. Any other is only reported. Case, quotes, comments and white space make none.
"""

import re
import sqlite3
from collections.abc import Container, Iterator
from typing import NamedTuple

from zraft.machine.database.rules import RESERVED

SHOWN_CHARACTERS = 200  # of one definition

_TOKEN = re.compile(
    r"""--[^\n]*|/\*.*?(?:\*/|\Z)|((?:'[^']*')+|(?:"[^"]*")+|(?:`[^`]*`)+|\[[^]]*]|[\w$]+|\S)""",
    re.DOTALL,
)
_CONSTRAINTS = frozenset({"constraint", "primary", "unique", "check", "foreign"})
_HIDDEN_AS_GENERATED = (2, 3)  # in PRAGMA table_xinfo


class Column(NamedTuple):
    """What decides how a column stores a value."""

    name: str
    affinity: str
    is_generated: bool


class Table(NamedTuple):
    """A table that stores rows. The tables behind a virtual one are such tables too."""

    name: str
    columns: dict[str, Column]  # by folded name
    has_rowid: bool
    rowid_column: str  # the folded name of the INTEGER PRIMARY KEY, if there is one
    autoincrements: bool


class Definition(NamedTuple):
    """A row of `sqlite_master`."""

    kind: str
    name: str
    sql: str


class Schema(NamedTuple):
    """A schema without SQLite's own parts. The keys have folded names."""

    definitions: dict[tuple[str, str], Definition]  # by kind and name, in the order of creation
    tables: dict[str, Table]


class Difference(NamedTuple):
    """One difference, as a sentence."""

    text: str
    is_fatal: bool


def fold(name: str) -> str:
    """Return a name as SQLite compares it: only ASCII letters have a case."""
    return name.encode().lower().decode()


def own_names(sqlite: sqlite3.Connection) -> set[str]:
    """Return the names of what zraft keeps in a class's database, and so in an extracted one."""
    names = sqlite.execute("SELECT name FROM sqlite_master").fetchall()
    return {name for (name,) in names if name.startswith(RESERVED)}


def read_schema(sqlite: sqlite3.Connection, left_out: Container[str] = ()) -> Schema:
    """Return the schema of a connection's main database."""
    schema = Schema({}, {})
    select = "SELECT type, name, sql, rootpage FROM main.sqlite_master ORDER BY rowid"
    for kind, name, sql, root_page in sqlite.execute(select).fetchall():
        if fold(name).startswith("sqlite_") or name in left_out:
            continue
        is_virtual = kind == "table" and not root_page
        definition = Definition("virtual table" if is_virtual else kind, name, sql)
        schema.definitions[definition.kind, fold(name)] = definition
        if definition.kind == "table":
            schema.tables[fold(name)] = _read_table(sqlite, definition)
    return schema


def _read_table(sqlite: sqlite3.Connection, definition: Definition) -> Table:
    def pragma(name: str, fields: str) -> list[sqlite3.Row]:
        select = f"SELECT {fields} FROM pragma_{name}(?, 'main')"
        return sqlite.execute(select, (definition.name,)).fetchall()

    is_strict = "strict" in _parts(definition.sql).get("options", _NO_PART).words
    info = pragma("table_xinfo", "name, type, pk, hidden")
    columns = {
        fold(name): Column(name, _affinity(kind, is_strict), hidden in _HIDDEN_AS_GENERATED)
        for name, kind, _, hidden in info
    }
    has_rowid = not pragma("index_info", "name")  # only a table WITHOUT ROWID is an index itself
    key = [fold(name) for name, _, position, _ in info if position]
    has_key_index = any(origin == "pk" for (origin,) in pragma("index_list", "origin"))
    rowid_column = key[0] if key and not has_key_index else ""
    autoincrements = "autoincrement" in map(fold, _tokens(definition.sql))
    return Table(definition.name, columns, has_rowid, rowid_column, autoincrements)


def _affinity(declared: str, is_strict: bool) -> str:
    """See https://sqlite.org/datatype3.html. INTEGER and NUMERIC store every value alike."""
    kind = declared.upper()
    if "INT" in kind:
        return "NUMERIC"
    if re.search("CHAR|CLOB|TEXT", kind):
        return "TEXT"
    if "BLOB" in kind or not kind or (is_strict and kind == "ANY"):
        return "BLOB"
    return "REAL" if re.search("REAL|FLOA|DOUB", kind) else "NUMERIC"


def differences(of_file: Schema, of_class: Schema) -> list[Difference]:
    """Return all differences, the fatal ones first."""
    found: list[Difference] = []
    keys = [*of_file.definitions | of_class.definitions]
    unequal = [
        key
        for key in keys
        if _words(of_file.definitions.get(key)) != _words(of_class.definitions.get(key))
    ]
    virtual = [name for kind, name in unequal if kind == "virtual table"]
    for kind, name in unequal:
        if kind == "table" and name.rpartition("_")[0] in virtual:
            continue  # it is a part of that virtual table
        old = of_file.definitions.get((kind, name))
        new = of_class.definitions.get((kind, name))
        has_rows = kind.endswith("table")
        if old is None or new is None:
            only = old or new
            assert only is not None, "one of them has the key"
            where = "class" if old is None else "file"
            found.append(Difference(f"{kind} {only.name} is only in the {where}", has_rows))
        elif kind == "table":
            found += _of_table(of_file.tables[name], old.sql, of_class.tables[name], new.sql)
        else:
            text = f"{kind} {new.name}: {_both(_Part.of(old.sql), _Part.of(new.sql))}"
            found.append(Difference(text, has_rows))
    return sorted(found, key=lambda difference: not difference.is_fatal)


def _of_table(old: Table, old_sql: str, new: Table, new_sql: str) -> Iterator[Difference]:
    old_parts = _parts(old_sql)
    new_parts = _parts(new_sql)
    for key in old.columns | new.columns:
        before = old.columns.get(key)
        after = new.columns.get(key)
        old_part = old_parts.pop(f"column {key}", _NO_PART)
        new_part = new_parts.pop(f"column {key}", _NO_PART)
        if before is None:
            yield Difference(
                f"column {new.name}.{new.columns[key].name} is only in the class", True
            )
        elif after is None:
            yield Difference(f"column {new.name}.{before.name} is only in the file", True)
        else:
            text = f"column {new.name}.{after.name}: {_both(old_part, new_part)}"
            if after.is_generated and not before.is_generated:
                yield Difference(f"{text}, which would replace its values", True)
            elif after.affinity not in {before.affinity, "BLOB"}:
                yield Difference(f"{text}, which would convert its values", True)
            elif old_part.words != new_part.words:
                yield Difference(text, False)
    if new.rowid_column not in {old.rowid_column, ""} or (old.has_rowid and not new.has_rowid):
        yield Difference(f"table {new.name} has another primary key, so rowids would change", True)
    if old.columns.keys() == new.columns.keys() and [*old.columns] != [*new.columns]:
        yield Difference(f"table {new.name} has its columns in another order", False)
    for key in old_parts | new_parts:
        old_part = old_parts.get(key, _NO_PART)
        new_part = new_parts.get(key, _NO_PART)
        if old_part.words != new_part.words:
            yield Difference(f"table {new.name}: {_both(old_part, new_part)}", False)


class _Part(NamedTuple):
    """A piece of SQL: as it is compared, and as it is shown."""

    words: tuple[str, ...]
    text: str

    @classmethod
    def of(cls, sql: str) -> _Part:
        words = [token if token[0] == "'" else _unquoted(token) for token in _tokens(sql)]
        text = " ".join(_TOKEN.sub(lambda found: found[1] or " ", sql).split())
        return cls(tuple(words), text)


_NO_PART = _Part((), "")


def _tokens(sql: str) -> list[str]:
    return [*filter(None, _TOKEN.findall(sql))]


def _unquoted(token: str) -> str:
    quote = token[0]
    if quote in "\"'`":
        return fold(token[1:-1].replace(2 * quote, quote))
    return fold(token[1:-1] if quote == "[" else token)


def _words(definition: Definition | None) -> tuple[str, ...]:
    return () if definition is None else _Part.of(definition.sql).words


def _parts(create_table: str) -> dict[str, _Part]:
    """Split a table's definition into its columns, its constraints and its options."""
    parts = {}
    depth = start = 0
    for found in _TOKEN.finditer(create_table):
        token = found[1]
        depth += (token == "(") - (token == ")")
        if (depth, token) in {(1, ","), (0, ")")}:
            sql = create_table[start : found.start()]
            first, part = _tokens(sql)[0], _Part.of(sql)
            is_constraint = fold(first) in _CONSTRAINTS
            parts[" ".join(part.words) if is_constraint else f"column {_unquoted(first)}"] = part
        if (depth, token) in {(1, "("), (1, ","), (0, ")")}:
            start = found.end()
    return parts | {"options": _Part.of(create_table[start:])}


def _both(of_file: _Part, of_class: _Part) -> str:
    if not (of_file.words and of_class.words):
        return (
            f"only the {'file' if of_file.words else 'class'} has {_shown(max(of_file, of_class))}"
        )
    return f"the file has {_shown(of_file)}, the class has {_shown(of_class)}"


def _shown(part: _Part) -> str:
    more = "…" if len(part.text) > SHOWN_CHARACTERS else ""
    return f"`{part.text[:SHOWN_CHARACTERS]}{more}`"
