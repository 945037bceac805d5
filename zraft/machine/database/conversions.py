"""Finds the migrations that *convert rows*: they give other values to a column that keeps its name.

Methods that are written for such a migration run on the old tables without an error, and it then
converts their rows again. Before any other migration, they fail, or their rows stay as written.

This only reads SQL, which SQLite has accepted when the class was loaded. No result depends on it,
so it may change without a new level.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from zraft.machine.base import CommandError
from zraft.machine.database.scripts import Statement, statements_of
from zraft.machine.database.tokens import name_in, tokens_of
from zraft.machine.levels import NEWEST


def last_conversion(scripts: Mapping[int, str], version: int) -> int:
    """Return the last script that converts the rows of tables at this version; 0 if none does."""
    last, effects = 0, _Effects(tables=set())
    for number in sorted(scripts):
        is_due = number > version
        try:
            found = [*map(effects.converts, statements_of(scripts[number], number, NEWEST.number))]
        except (CommandError, LookupError, ValueError):  # if it cannot be read, to wait is safe
            found = [True]
        if is_due and any(found):
            last = number
        if not is_due:
            effects = _Effects(effects.tables)
    return last


class _Effects:
    """What the statements of a migration have done so far.

    A table has the name `(table, "")`, and a column `(table, column)`.
    """

    def __init__(self, tables: set[str]) -> None:
        self.tables = tables  # those that exist, which decides what IF [NOT] EXISTS does
        self._new: set[tuple[str, str]] = set()
        self._vacated: set[tuple[str, str]] = set()  # old names that were dropped or renamed
        self._has_copied = False
        self._deleted_from: set[str] = set()

    def converts(self, statement: Statement) -> bool:
        """Take the next statement, and return whether it completes a conversion."""
        match statement.words:
            case ("CREATE", "TABLE", *_) | ("CREATE", "VIRTUAL", *_):
                return self._create(_tokens(statement))
            case ("DROP", "TABLE", *_):
                return self._drop(_name_after(_tokens(statement), "TABLE")[0])
            case ("ALTER", *_):
                return self._alter(*_name_after(_tokens(statement), "TABLE"))
            case ("INSERT" | "REPLACE" | "UPDATE" | "DELETE" | "WITH", *_):
                is_seed = {"SELECT", "UPDATE", "DELETE"}.isdisjoint(statement.words)
                return not is_seed and self._write(_tokens(statement))
            case _:
                return False

    def _create(self, tokens: list[str]) -> bool:
        table, _ = _name_after(tokens, "TABLE")
        if table in self.tables:
            return False
        self.tables.add(table)
        self._add(table)
        return "SELECT" in tokens and self._copy()

    def _drop(self, table: str) -> bool:
        if table not in self.tables:
            return False
        self.tables.remove(table)
        return self._vacate(table) and self._has_copied

    def _alter(self, table: str, action: list[str]) -> bool:
        if action[:2] == ["RENAME", "TO"]:
            target = name_in(action[2])
            self.tables.add(target)
            if not self._is_old(table):
                self._add(target)
            return self._drop(table) or (target, "") in self._vacated
        column, rest = _name_after(action, action[0])
        if action[0] == "ADD":
            self._add(table, column)
        elif action[0] in {"DROP", "RENAME"}:
            self._vacate(table, column)
        return action[0] == "RENAME" and (table, name_in(rest[-1])) in self._vacated

    def _write(self, tokens: list[str]) -> bool:
        verb = next((token for token in tokens if token in {"INTO", "UPDATE", "DELETE"}), None)
        if verb is None:
            return False
        table, _ = _name_after(tokens, verb)
        if verb == "DELETE":
            self._deleted_from.add(table)
        elif verb == "INTO" and "SELECT" in tokens:
            replaces = tokens[tokens.index(verb) - 1] == "REPLACE" or table in self._deleted_from
            if self._copy() or (replaces and self._is_old(table)):
                return True
        return any(self._is_old(table, column) for column in _assigned(tokens))

    def _copy(self) -> bool:
        """Note a copy, and return whether an old table has made way for it."""
        self._has_copied = True
        return any(not column for _, column in self._vacated)

    def _add(self, table: str, column: str = "") -> None:
        self._new |= {(table, column)} - self._vacated  # methods find such a name in the old tables

    def _vacate(self, table: str, column: str = "") -> bool:
        """Note that a name is gone, and return whether it was an old one."""
        if is_old := self._is_old(table, column):
            self._vacated.add((table, column))
        return is_old

    def _is_old(self, table: str, column: str = "") -> bool:
        return self._new.isdisjoint({(table, ""), (table, column)})


def _tokens(statement: Statement) -> list[str]:
    return [token.upper() for token in tokens_of(statement.sql)]


def _name_after(tokens: list[str], keyword: str) -> tuple[str, list[str]]:
    """Return the table or column that follows a keyword, and the tokens after that name."""
    rest = tokens[tokens.index(keyword) + 1 :]
    match rest:
        case ["IF", "NOT", "EXISTS", *after] | ["IF", "EXISTS", *after] | ["OR", _, *after]:
            rest = after
        case ["COLUMN" | "FROM", *after] if keyword in {"ADD", "DROP", "RENAME", "DELETE"}:
            rest = after
        case _:
            pass
    if rest[1:2] == ["."]:  # after `main`
        rest = rest[2:]
    return name_in(rest[0]), rest[1:]


def _assigned(tokens: list[str]) -> Iterator[str]:
    """Yield the columns of `SET a = …, (b, c) = …`."""
    terms: list[list[str]] = []  # a token, or a whole parenthesis
    depth = 0
    for token in tokens[tokens.index("SET") :] if "SET" in tokens else ():
        if not depth:
            terms.append([])
        terms[-1].append(token)
        depth += (token == "(") - (token == ")")
    for before, target, after in zip(terms, terms[1:], terms[2:], strict=False):
        if before in (["SET"], [","]) and after == ["="]:
            yield from (name_in(token) for token in target if token not in {"(", ",", ")"})
