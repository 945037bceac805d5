"""A streaming parser for EDN (https://github.com/edn-format/edn), Jepsen's history format.

nil, booleans, integers and strings become Python's; vectors and lists become tuples; maps become
dicts, also if they have a tag, as records do. A keyword is a `Keyword`. A checker only compares all
other values, so they stay text: a `Symbol`. That includes what Clojure prints and EDN does not
define, such as `#object[...]`, because errors in histories hold such things.
"""

import json
import re
from collections.abc import Iterable, Iterator
from functools import lru_cache
from itertools import islice
from typing import Any

from zraft._pickling import PicklableError

MAX_DEPTH = 100
MAX_ITEMS = 1_000_000
"""Collections, and items in one collection, that one form may have."""

_BATCH = 10_000
_STRING_BODY = r'(?:[^"\\]++|\\.)*+'
_WORD = r'[^\s,\[\](){}";]'
_TOKEN = re.compile(
    rf'(?!#[_{{<]|\\){_WORD}++|[\[\](){{}}]|"{_STRING_BODY}["\\]?|;.*|#[_{{]|#<[^>]*+>?|\\.?{_WORD}*+'
)
_STRING_END = re.compile(f'{_STRING_BODY}"', re.DOTALL)
_ESCAPE = re.compile(r"\\(u[0-9a-fA-F]{4}|.)", re.DOTALL)
_ESCAPES = {"n": "\n", "t": "\t", "r": "\r", "b": "\b", "f": "\f"}
_INTEGER = re.compile(r"[+-]?[0-9]{1,1000}N?")
_CONSTANTS = {"nil": None, "true": True, "false": False}
_CLOSERS = {"(": ")", "[": "]", "{": "}", "#{": "}"}
_DISCARD = "#_"


class Keyword(str):
    """The name of a keyword, without its colon."""

    __slots__ = ()


class Symbol(str):
    """A value as it is written: a symbol, a character, a fraction, a set, a tagged value."""

    __slots__ = ()


class EdnError(PicklableError, ValueError):
    """The text is not EDN."""

    def __init__(self, line: int, why: str) -> None:
        """Record the line number and the cause."""
        super().__init__(why)
        self.line = line


def spell(value: Any) -> str:
    """Format a value as EDN; equal values give equal text."""
    match value:
        case Keyword():
            return f":{value}"
        case Symbol():
            return str(value)
        case None:
            return "nil"
        case tuple() | list():
            return f"[{' '.join(map(spell, value))}]"
        case dict():
            pairs = sorted(f"{spell(key)} {spell(item)}" for key, item in value.items())
            return f"{{{', '.join(pairs)}}}"
        case _:
            return json.dumps(value, ensure_ascii=False)


def read_forms(
    lines: Iterable[tuple[int, str]], *, unwrap: bool = False
) -> Iterator[tuple[int, Any]]:
    """Yield each form in numbered lines, with the line on which it begins.

    With `unwrap`, the items of a vector or list at the top level are yielded one by one instead.

    Raises:
        EdnError: at the first syntax error.
    """
    stack: list[tuple[str, int, list[Any]]] = []  # what is open, its line, and the items around it
    items: list[Any] = []
    wrapper: tuple[str, int] | None = None
    began = opened = 0
    for number, tokens in _tokens(iter(lines)):
        if len(items) > MAX_ITEMS or opened > MAX_ITEMS:
            raise EdnError(began, f"a form has more than {MAX_ITEMS:,} items")
        for token in tokens:
            first = token[0]
            if not stack:
                began, opened = number, 0
            if first == ":":
                value = _keyword(token)
            elif first in ")]}":
                if not stack and wrapper and token == _CLOSERS[wrapper[0]]:
                    wrapper = None
                    continue
                if not stack or _CLOSERS.get(stack[-1][0]) != token:
                    raise EdnError(number, f"unexpected {token}")
                opener, line, around = stack.pop()
                value, items = _collection(opener, items, line), around
            elif first in "([{" or (first == "#" and not token.startswith(("##", "#<"))):
                if unwrap and not stack and wrapper is None and first in "([":
                    wrapper = token, number
                    continue
                if len(stack) >= MAX_DEPTH:
                    raise EdnError(number, f"forms are nested more than {MAX_DEPTH} deep")
                stack.append((token, number, items))
                items, opened = [], opened + 1
                continue
            elif first == ";":
                continue
            else:
                value = _atom(token)
            while stack and stack[-1][0] not in _CLOSERS:  # tags, which take the next form
                tag, _, items = stack.pop()
                if tag == _DISCARD:
                    break
                if not isinstance(value, dict):
                    value = Symbol(f"{tag} {spell(value)}")
            else:
                if stack:
                    items.append(value)
                else:
                    yield began, value
    if unclosed := (stack[-1][:2] if stack else wrapper):
        raise EdnError(unclosed[1], f"the text ends before this {unclosed[0][:40]} does")


def _tokens(lines: Iterator[tuple[int, str]]) -> Iterator[tuple[int, list[str]]]:
    """Yield the tokens of each line, those of a long one in several parts."""
    for numbered in lines:
        rest: tuple[int, str] | None = numbered
        while rest is not None:
            (line, text), rest = rest, None
            for tokens in [_TOKEN.findall(text)] if len(text) < _BATCH else _batches(text):
                if tokens and tokens[-1][0] == '"' and not _STRING_END.match(tokens[-1], 1):
                    tokens[-1], rest = _finish_string(tokens[-1], line, lines)
                yield line, tokens


def _batches(text: str) -> Iterator[list[str]]:
    found = _TOKEN.finditer(text)
    while tokens := [match[0] for match in islice(found, _BATCH)]:
        yield tokens


def _finish_string(
    start: str, line: int, lines: Iterator[tuple[int, str]]
) -> tuple[str, tuple[int, str]]:
    """Return a string that spans lines, and the rest of its last line."""
    parts = [start]
    for number, text in islice(lines, MAX_ITEMS):
        if end := _STRING_END.match(text):
            return "\n".join([*parts, end[0]]), (number, text[end.end() :])
        parts.append(text)
    raise EdnError(line, "a string has no end")


@lru_cache(maxsize=1024)
def _keyword(token: str) -> Any:
    return Keyword(token[1:])


def _atom(token: str) -> Any:
    if token in _CONSTANTS:
        return _CONSTANTS[token]
    if _INTEGER.fullmatch(token):
        return int(token.removesuffix("N"))
    if token[0] != '"':
        return Symbol(token)
    if "\\" not in token:
        return token[1:-1]
    text = _ESCAPE.sub(_unescape, token[1:-1])
    return text.encode("utf-16", "surrogatepass").decode("utf-16", "backslashreplace")


def _unescape(match: re.Match[str]) -> str:
    code = match[1]
    return chr(int(code[1:], 16)) if len(code) > 1 else _ESCAPES.get(code, code)


def _collection(opener: str, items: list[Any], line: int) -> Any:
    if opener == "#{":
        return Symbol(f"#{{{' '.join(sorted(map(spell, items)))}}}")
    if opener != "{":
        return tuple(items)
    if len(items) % 2:
        raise EdnError(line, "a map has a key without a value")
    keys = [key if isinstance(key, str) else Symbol(spell(key)) for key in items[::2]]
    return dict(zip(keys, items[1::2], strict=True))
