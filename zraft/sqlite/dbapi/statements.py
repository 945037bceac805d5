"""What the text of a statement tells, before SQLite sees it."""

import functools
import re
import sqlite3
from dataclasses import dataclass

_GAP = r"(?:\s|--[^\n]*+|/\*.*?(?:\*/|\Z))"
"""White space or a comment."""

_FLAGS = re.IGNORECASE | re.DOTALL | re.ASCII
_FIRST_WORDS = re.compile(rf"(?:{_GAP}|;)*+(\w*+){_GAP}*+(\w*+){_GAP}*+(\w*+)", _FLAGS)
_BLANK = re.compile(rf"(?:{_GAP}|;)*+", _FLAGS)

TAKE_TURN = "PRAGMA main.incremental_vacuum(1) /* take the writer's turn */"
"""A write that changes no row, and begins a transaction as DML does.

Unlike BEGIN IMMEDIATE, it works inside a transaction, and leaves attached databases alone.
"""

_LONGEST_CACHED = 16_384
"""A longer text mostly has its values written out, and never comes again."""


@dataclass(frozen=True, slots=True)
class Statement:
    """The text of a statement, and its kind."""

    sql: str
    is_plain_select: bool
    """It is a SELECT, and for certain has no second statement after it."""
    is_plain_dml: bool
    """It is DML, and for certain has neither RETURNING nor a second statement after it."""
    is_dml: bool
    """It starts with INSERT, UPDATE, DELETE or REPLACE. These begin a transaction."""
    starts_with_cte: bool
    """It starts with WITH, so the text does not tell whether it writes."""
    may_be_query: bool
    """It starts with SELECT, VALUES or WITH."""
    begins_write: bool
    """It is BEGIN IMMEDIATE, BEGIN EXCLUSIVE or `TAKE_TURN`."""
    commits: bool
    rolls_back: bool
    """It rolls back the whole transaction, and not to a savepoint."""


def parse(sql: object) -> Statement:
    """Return the kind of a statement. Only its first words count."""
    if type(sql) is not str:
        if not isinstance(sql, str):
            raise TypeError(f"the statement must be str, not {type(sql).__name__}")
        sql = str.__str__(sql)  # no method of a subclass may run inside a call
    return _parse_cached(sql) if len(sql) <= _LONGEST_CACHED else _parse(sql)


def is_blank(sql: str) -> bool:
    """Tell whether a text has nothing but white space, comments and semicolons."""
    return _BLANK.fullmatch(sql) is not None


def _parse(sql: str) -> Statement:
    if "\0" in sql:
        raise sqlite3.ProgrammingError("the query contains a null character")
    words = _FIRST_WORDS.match(sql)
    assert words is not None  # each part of the pattern may be empty
    first, second, third = (word.upper() for word in words.groups())
    is_single = ";" not in sql.rstrip("; \t\r\n")
    is_dml = first in {"INSERT", "UPDATE", "DELETE", "REPLACE"}
    begins_immediately = first == "BEGIN" and second in {"IMMEDIATE", "EXCLUSIVE"}
    return Statement(
        sql,
        is_plain_select=first == "SELECT" and is_single,
        is_plain_dml=is_dml and is_single and "returning" not in sql.lower(),
        is_dml=is_dml,
        starts_with_cte=first == "WITH",
        may_be_query=first in {"SELECT", "VALUES", "WITH"},
        begins_write=begins_immediately or sql == TAKE_TURN,
        commits=first in {"COMMIT", "END"},
        rolls_back=first == "ROLLBACK" and "TO" not in {second, third},
    )


_parse_cached = functools.lru_cache(512)(_parse)
