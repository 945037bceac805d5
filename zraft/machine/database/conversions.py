"""Finds the migrations that may *convert rows*: all that do more than add to the schema.

Methods that are written for such a migration may run on the old tables without an error, and store
rows that it converts again or deletes. Before any other migration, they fail, or their rows stay
as written.

This only reads SQL, which SQLite has accepted when the class was loaded. It may change without a
new level, because digests guard the one result that depends on it
(`zraft.node.server.user_code.verification.early_commands`).
"""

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
        except CommandError, LookupError, ValueError:  # if it cannot be read, to wait is safe
            found = [True]
        if is_due and any(found):
            last = number
        if not is_due:
            effects = _Effects(effects.tables)
    return last


class _Effects:
    """What the statements of a migration have added so far.

    A table has the name `(table, "")`, and a column `(table, column)`.
    """

    def __init__(self, tables: set[str]) -> None:
        self.tables = tables  # those that may exist, which decides what IF NOT EXISTS does
        self._new: set[tuple[str, str]] = set()

    def converts(self, statement: Statement) -> bool:
        """Take the next statement, and return whether it may convert rows."""
        match statement.words:
            case ("CREATE", "TABLE" | "VIRTUAL", *_):
                table, _ = _name_after(_tokens(statement), "TABLE")
                if table not in self.tables:
                    self.tables.add(table)
                    self._new.add((table, ""))
                return False
            case ("CREATE", "INDEX" | "UNIQUE" | "VIEW", *_) | ("DROP", "INDEX", *_):
                return False
            case ("ALTER", *_):
                return self._alter(*_name_after(_tokens(statement), "TABLE"))
            case ("INSERT" | "REPLACE" | "UPDATE" | "DELETE" | "WITH", *_):
                return self._write(_tokens(statement))
            case (first, *_):
                return first in {"CREATE", "DROP"}  # the others are queries, pragmas and the like
            case _:
                return False

    def _alter(self, table: str, action: list[str]) -> bool:
        if action[:2] == ["RENAME", "TO"]:
            self.tables = self.tables - {table} | {name_in(action[2])}
        elif action[0] == "ADD":
            self._new.add((table, _name_after(action, "ADD")[0]))
        return action[0] != "ADD"

    def _write(self, tokens: list[str]) -> bool:
        verb = next((token for token in tokens if token in {"INTO", "UPDATE", "DELETE"}), None)
        if verb is None:
            return False
        table, _ = _name_after(tokens, verb)
        if (table, "") in self._new:
            return False
        return verb != "UPDATE" or any((table, one) not in self._new for one in _assigned(tokens))


def _tokens(statement: Statement) -> list[str]:
    return [token.upper() for token in tokens_of(statement.sql)]


def _name_after(tokens: list[str], keyword: str) -> tuple[str, list[str]]:
    """Return the table or column that follows a keyword, and the tokens after that name."""
    rest = tokens[tokens.index(keyword) + 1 :]
    match rest:
        case ["IF", "NOT", "EXISTS", *after] | ["OR", _, *after]:
            rest = after
        case ["COLUMN" | "FROM", *after] if keyword in {"ADD", "DELETE"}:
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
