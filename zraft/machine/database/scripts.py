"""Reads the scripts of a `schema`, as people write them and as SQLite's tools print them."""

import re
import sqlite3
from collections.abc import Container, Iterator
from itertools import pairwise
from typing import NamedTuple

from zraft.machine.base import CommandError
from zraft.machine.database.connection import words_of
from zraft.machine.database.full_text import FullTextTables
from zraft.machine.database.tokens import find_tokens, name_in, tokens_of
from zraft.machine.levels import WITH_DUMPS

BOM = "\ufeff"

_UNREADABLE = re.compile("[\0\ud800-\udfff]")
_SEMICOLON = re.compile(r"""--[^\n]*|/\*.*?\*/|'[^']*'|"[^"]*"|`[^`]*`|\[[^]]*]|(;)""", re.DOTALL)

_WITHOUT_EFFECT = frozenset({"BEGIN", "COMMIT", "END", "VACUUM", "ANALYZE"})
_SKIPPED_PRAGMAS = frozenset(
    """
    analysis_limit application_id auto_vacuum busy_timeout cache_size cache_spill
    checkpoint_fullfsync count_changes default_cache_size defer_foreign_keys encoding
    foreign_key_check foreign_keys fullfsync incremental_vacuum integrity_check journal_mode
    journal_size_limit legacy_file_format locking_mode mmap_size optimize page_size quick_check
    secure_delete synchronous temp_store threads trusted_schema user_version wal_autocheckpoint
    wal_checkpoint writable_schema
    """.split()
)
"""They tune or check the file, which zraft does itself. This list is a part of level 8."""
_OFF = frozenset({"off", "0", "false", "no"})
_NO_SETTINGS = frozenset(  # they are actions, or concern only the script
    """
    defer_foreign_keys foreign_key_check foreign_keys incremental_vacuum integrity_check optimize
    quick_check wal_checkpoint writable_schema
    """.split()
)
_IN_FORCE = frozenset(
    """
    auto_vacuum=0 auto_vacuum=none encoding=utf-8 encoding=utf8 journal_mode=wal page_size=4096
    secure_delete=fast
    """.split()
)
_DEFERRED = "used a deferred foreign key, which no command could check"


class Statement(NamedTuple):
    """A statement, with the comments before it."""

    sql: str
    words: tuple[str, ...]
    version: int
    first_line: int

    @property
    def defines(self) -> bool:
        """Whether it changes the schema, and not rows."""
        return self.words[:1] in {("CREATE",), ("ALTER",), ("DROP",)}

    def code(self) -> str:
        """Return it on one line, without the comments before it and its semicolon."""
        start = next((token.start() for token in find_tokens(self.sql)), 0)
        return " ".join(self.sql[start:].removesuffix(";").split())

    def lines_of(self, *words: str) -> list[int]:
        """Return the script's lines on which these words or texts follow each other."""
        found = [*find_tokens(self.sql)]
        names = [name_in(token[0]).upper() for token in found]
        starts = [at for at in range(len(found)) if (*names[at : at + len(words)],) == words]
        return [self.first_line + self.sql.count("\n", 0, found[at].start()) for at in starts]

    def place(self, *words: str) -> str:
        """Name the line of some words in capitals, or else the one on which the code begins."""
        lines = self.lines_of(*words) if words else []
        start = next((token.start() for token in find_tokens(self.sql)), 0)
        line = lines[0] if lines else self.first_line + self.sql.count("\n", 0, start)
        return f"schema[{self.version}], line {line}"


def statements_of(script: str, version: int, level: int) -> Iterator[Statement]:
    """Split a script at its semicolons, except those in texts, comments and triggers.

    Raises:
        CommandError: SQLite could not read the text.
    """
    if found := _UNREADABLE.search(script):
        line = script.count("\n", 0, found.start()) + 1
        raise CommandError(
            f"schema[{version}], line {line} has the character {found[0]!a};"
            " read the file in the encoding that it was saved in, such as UTF-16"
        )
    script += "\n;"
    start = 0
    line = 1
    for found in _SEMICOLON.finditer(script):
        if found[1]:
            sql = script[start : found.end()]
            # SQLite runs a statement with a byte order mark, but would not see a trigger here.
            if sqlite3.complete_statement(sql.replace(BOM, " ") if level >= WITH_DUMPS else sql):
                if words := words_of(sql):
                    yield Statement(sql, words, version, line)
                start = found.end()
                line += sql.count("\n")
    if sql := script[start:]:
        yield Statement(sql, words_of(sql), version, line)  # SQLite says what it lacks


def check_words(statements: list[Statement], level: int) -> None:
    """Refuse what no authorizer is asked about; CommandError. It names all lines to change."""
    for statement in statements:
        if "FAIL" in statement.words and ("RAISE", "FAIL") in pairwise(statement.words):
            raise CommandError(
                f"{statement.place('RAISE', '(', 'FAIL')} used RAISE(FAIL), which keeps half of a"
                " change; use RAISE(ABORT)"
            )
    if deferring := [statement for statement in statements if _defers(statement, level)]:
        version = deferring[0].version
        lines = {
            line
            for statement in deferring
            if statement.version == version
            for line in statement.lines_of("INITIALLY", "DEFERRED")
        }
        raise CommandError(
            f"schema[{version}], line {', '.join(map(str, sorted(lines)))} {_DEFERRED};"
            " remove INITIALLY DEFERRED, and insert the parent first"
        )


def _defers(statement: Statement, level: int) -> bool:
    words = statement.words
    negation = ("NOT", "DEFERRABLE") if level >= WITH_DUMPS else None
    return "DEFERRED" in words and any(
        pair == ("INITIALLY", "DEFERRED") and words[at - 2 : at] != negation
        for at, pair in enumerate(pairwise(words))
    )


def without_skipped(statements: list[Statement]) -> list[Statement]:
    """Leave out the statements that have nothing to do here, from level 8 on.

    A migration is one transaction anyway, and statistics only choose plans. `.schema` and `.dump`
    also print the tables that SQLite creates by itself, such as those of a full-text index.
    """
    indexes = FullTextTables()
    indexes.load(
        (_created_name(statement, 3), statement.sql)
        for statement in statements
        if statement.words[:3] == ("CREATE", "VIRTUAL", "TABLE")
    )
    return [statement for statement in statements if not _is_skipped(statement, indexes.shadows)]


def _is_skipped(statement: Statement, shadows: Container[str]) -> bool:
    words = statement.words
    if words[:2] == ("CREATE", "TABLE"):
        name = _created_name(statement, 2)
        if name in shadows:  # one with other columns is the class's, and must not vanish silently
            return not {"BLOCK", "PGNO", "C0", "SZ", "K"}.isdisjoint(words)
        return name == "sqlite_sequence" or name.startswith("sqlite_stat")
    if words[:2] == ("INSERT", "INTO"):
        name = _table_after(statement, 2) if "sqlite_stat" in statement.sql else ""
        return name.startswith("sqlite_stat")
    if words[:1] == ("PRAGMA",):
        return _pragma_in(statement)[0] in _SKIPPED_PRAGMAS
    return bool(words) and words[0] in _WITHOUT_EFFECT and _is_only_keywords(statement)


def suspends_foreign_keys(statement: Statement) -> bool:
    """Return whether a statement asks for that, as a dump does whose rows come in any order."""
    if statement.words[:1] != ("PRAGMA",):
        return False
    name, value = _pragma_in(statement)
    return name == "foreign_keys" and value in _OFF


def defers_foreign_keys(statement: Statement) -> bool:
    """Return whether a statement asks to check them only at the end of the transaction."""
    if statement.words[:1] != ("PRAGMA",):
        return False
    name, value = _pragma_in(statement)
    return name == "defer_foreign_keys" and value not in {"", *_OFF}


def skipped_setting(statement: Statement) -> str:
    """Return the name of the pragma that a statement sets in vain, or ""."""
    if statement.words[:1] != ("PRAGMA",):
        return ""
    name, value = _pragma_in(statement)
    is_setting = value and name in _SKIPPED_PRAGMAS - _NO_SETTINGS
    return name if is_setting and f"{name}={value}" not in _IN_FORCE else ""


def _is_only_keywords(statement: Statement) -> bool:
    """A `BEGIN` without its semicolon must not take the next statement with it."""
    rest = {"DEFERRED", "IMMEDIATE", "EXCLUSIVE", "TRANSACTION"}
    is_analyze = statement.words[0] == "ANALYZE" and len(statement.words) <= 3
    return is_analyze or rest.issuperset(statement.words[1:])


def _created_name(statement: Statement, position: int) -> str:
    is_conditional = statement.words[position : position + 3] == ("IF", "NOT", "EXISTS")
    return _table_after(statement, position + 3 if is_conditional else position)


def _table_after(statement: Statement, position: int) -> str:
    tokens = tokens_of(statement.sql)[position:]
    return name_in(tokens[0]).lower() if tokens else ""


def _pragma_in(statement: Statement) -> tuple[str, str]:
    """Return the name and the value; no name if more follows, such as after a lost semicolon."""
    names = [name_in(token).lower() for token in tokens_of(statement.sql)[1:]]
    if names[:2] == ["main", "."]:
        del names[:2]
    name, *values = [name for name in names if name not in {"=", "(", ")", "-", "+"}] or [""]
    return ("", "") if len(values) > 1 else (name, "".join(values))


def advice_for(statement: Statement, problem: str) -> str:
    """Return how to change a statement that has failed or was refused, or ""."""
    words = statement.words
    if words[:2] == ("CREATE", "VIRTUAL"):
        if "FTS3" in words or "FTS4" in words:
            return "write USING fts5, without the columns' types, and rowid instead of docid"
        if "no such module: fts5" in problem.lower():
            return "install a Python whose SQLite has FTS5 on this host"
        return "FTS5 is the only kind, and needs level 8" if "virtual table" in problem else ""
    if "\xa0" in problem:
        return "replace its no-break spaces by ordinary ones"
    if "may not be modified" in problem or "no such function: unistr" in problem:
        return "take the script from `.schema`, and import the rows with: zraft backup restore"
    if "non-deterministic" in problem:
        return "store the date in an ordinary column, and index that"
    if "temporary object" in problem:
        return "remove TEMP, and drop a table at the script's end"
    if "FOREIGN KEY constraint" in problem:
        return "insert the parent first, or begin the script with PRAGMA foreign_keys = OFF"
    if "no such table: main." in problem and words[:1] == ("INSERT",):  # as in `iterdump()`
        return "create that table first, or begin the script with PRAGMA foreign_keys = OFF"
    if "time zones" in problem:
        return "remove that argument, and convert the time where you show it"
    if words[:1] in {("BEGIN",), ("COMMIT",), ("END",)}:
        return f"end {words[0]} with a semicolon, or remove it"
    is_control = words[:1] in {("PRAGMA",), ("SAVEPOINT",), ("RELEASE",), ("ROLLBACK",)}
    return "remove the statement" if is_control and problem.startswith(" used") else ""
