"""What to do after an import has been refused. Each piece of advice must lead to an import."""

import sqlite3

from zraft.advice import quoted
from zraft.cluster.backup.sqlite.schemas import Schema, fold
from zraft.machine.database import tokens
from zraft.machine.database.rules import RESERVED, ROW_LIMIT

_DAMAGE = {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB}


def advice_on_schema(of_file: Schema, path: str) -> list[str]:
    """Return the steps for a file whose schema does not fit the class's."""
    edits = _edits(of_file)
    # SQLite 3.54 refuses to rename such a column, so there is no statement to suggest.
    by_hand = [
        f"rebuild the table {tokens.quoted(table.name)} with another name for its column _rowid_"
        for table in of_file.tables.values()
        if "_rowid_" in table.columns
    ]
    if not (edits or by_hand):
        return [
            f"sqlite3 {quoted(path)} .schema    prints the file's schema",
            "give the class that schema, and change it after the import, with a migration",
        ]
    return [
        "no class can have this schema. Drop or rename these parts in a copy, and import that:",
        f"sqlite3 {quoted(path)} '.backup copy.sqlite'",
        *(f"sqlite3 copy.sqlite {quoted(edit)}" for edit in edits),
        *by_hand,
        "sqlite3 copy.sqlite .schema    give the class this schema",
        (
            "a migration can then add an FTS5 index, or an ordinary table, in place of a virtual"
            " one. To drop a table of an extension, first .load that extension"
        ),
    ]


def _edits(of_file: Schema) -> list[str]:
    """Return the statements that rid a file of what a class is not allowed to have."""
    edits = []
    dropped = set()
    for (kind, key), definition in of_file.definitions.items():
        name = tokens.quoted(definition.name)
        if kind == "virtual table" and not _is_fts5(definition.sql):
            edits.append(f"DROP TABLE {name}")
            dropped.add(key)
        elif kind == "table" and key.startswith(RESERVED):
            edits.append(f"ALTER TABLE {name} RENAME TO {tokens.quoted(f'my_{definition.name}')}")
    # A trigger that keeps a dropped index up to date would fail each write to its table.
    users = [
        f"DROP {kind.upper()} {tokens.quoted(definition.name)}"
        for (kind, _), definition in of_file.definitions.items()
        if kind in {"trigger", "view"} and not dropped.isdisjoint(_names_in(definition.sql))
    ]
    return users + edits


def _names_in(sql: str) -> list[str]:
    return [fold(tokens.name_in(token)) for token in tokens.tokens_of(sql)]


def _is_fts5(sql: str) -> bool:
    names = _names_in(sql)
    return names[names.index("using", 4) + 1] == "fts5"


def advice_on_error(error: Exception, path: str, *, is_of_keys: bool) -> list[str]:
    """Return the steps after an error of SQLite, which may be one of the check of foreign keys."""
    code = getattr(error, "sqlite_errorcode", 0) & 0xFF
    if code in _DAMAGE:
        return [f"sqlite3 {quoted(path)} .recover | sqlite3 new.sqlite    saves what is left"]
    if code == sqlite3.SQLITE_TOOBIG:
        return [f"shorten or split such rows in a copy of the file: {ROW_LIMIT}"]
    if not is_of_keys:
        return ["correct the rows in a copy of the file, or the schema of the class"]
    if isinstance(error, sqlite3.IntegrityError):
        return [
            "correct or delete them in a copy; there, PRAGMA foreign_key_check lists them",
            "or remove that REFERENCES from the class's schema",
        ]
    return [
        "in the class's schema, let that REFERENCES name a table's primary key or UNIQUE columns",
        "or remove it there; neither the file nor its rows have to change",
    ]
