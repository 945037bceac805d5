"""The forms of ALTER TABLE whose effect depends on the build of SQLite. Level 8 evens them out."""

import re

from zraft.machine.database.functions import REFUSED
from zraft.machine.database.scripts import Statement
from zraft.machine.database.tokens import find_tokens, name_in, tokens_of

_TEXT_TYPE = re.compile("CHAR|CLOB|TEXT")
_BOOLEANS = {"TRUE": "1", "FALSE": "0"}
_TIMES = frozenset("date time datetime julianday unixepoch strftime timediff".split())
_LOCAL_TIMES = frozenset({"now", "subsec", "subsecond", "localtime", "utc"})
_LOCAL_WORDS = frozenset({"current_date", "current_time", "current_timestamp"})
_LOCAL_FUNCTIONS = frozenset({"random", "randomblob", *REFUSED})


def adds_boolean_text(words: tuple[str, ...]) -> bool:
    """Return whether a statement adds a column of text whose default is TRUE or FALSE.

    In the rows that are older than such a column, some versions of SQLite read a number, and others
    a text. An index on it then loses the rows that are updated, and reports a malformed file.
    """
    if words[:1] != ("ALTER",) or "ADD" not in words or "DEFAULT" not in words:
        return False
    at = words.index("DEFAULT")
    has_text = any(map(_TEXT_TYPE.search, words[words.index("ADD") + 2 : at]))
    return has_text and not _BOOLEANS.keys().isdisjoint(words[at + 1 : at + 2])


def with_plain_default(statement: Statement) -> Statement:
    """Return the statement with 1 or 0 as that default, which all versions read as a text."""
    if not adds_boolean_text(statement.words):
        return statement
    sql = statement.sql
    tokens = find_tokens(sql)
    next(token for token in tokens if token[0].upper() == "DEFAULT")
    value = next(token for token in tokens if token[0].upper() in _BOOLEANS)
    number = _BOOLEANS[value[0].upper()]
    return statement._replace(sql=sql[: value.start()] + number + sql[value.end() :])


def local_check(statement: Statement) -> str:
    """Return what differs from node to node in the CHECK that ALTER TABLE adds; "" if nothing.

    SQLite tests the existing rows with its own functions, and not with those that replace them.
    """
    words = statement.words
    if words[:1] != ("ALTER",) or "ADD" not in words or "CHECK" not in words:
        return ""
    if words[words.index("ADD") + 1] not in {"CONSTRAINT", "CHECK"}:
        return ""
    tokens = [token.lower() for token in tokens_of(statement.sql)]
    names = [*map(name_in, tokens)]
    calls: list[str] = []  # the name before each open parenthesis
    for at, name in enumerate(names):
        if tokens[at] == "(":
            calls.append(names[at - 1])
        elif tokens[at] == ")":
            del calls[-1:]
        is_called = names[at + 1 : at + 2] == ["("]
        omits_time = name in _TIMES and names[at + 2 : at + 3] == [")"]
        omits_time |= name == "strftime" and names[at + 3 : at + 4] == [")"]
        if is_called and (name in _LOCAL_FUNCTIONS or omits_time):
            return f"{name}()"
        if tokens[at] in _LOCAL_WORDS or (name in _LOCAL_TIMES and not _TIMES.isdisjoint(calls)):
            return name
    return ""
