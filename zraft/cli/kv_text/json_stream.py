"""A streaming JSON reader with bounded memory: the standard decoder on a window of the text.

The caller walks through the outer arrays and objects, and takes the values in them one at a time.
ADR 5 says why ijson does not do this.
"""

import json
import re
from collections.abc import Iterable, Iterator
from typing import Any

from zraft.errors import ControlError
from zraft.inputs.units import format_size

MAX_VALUE_CHARACTERS = 10 << 20  # the largest value, with every byte escaped in six characters

_LOOKAHEAD = 64  # more than the rest of a number, or the first name of an object
_NOT_BLANK = re.compile(r"[^ \t\n\r]")
_FIRST_NAME = re.compile(r'\{\s*"(\w+)"')
_DECODER = json.JSONDecoder()


class JsonStream:
    """A position in a text of JSON values."""

    def __init__(self, pieces: Iterable[str], name: str) -> None:
        """`name` names the input in error messages."""
        self.line = 1
        """The line on which the last value began."""
        self._pieces = iter(pieces)
        self._name = name
        self._window = ""
        self._position = 0
        self._counted = 0  # `line` includes the line ends before this position

    def error(self, what: str, why: str = "", try_: str | tuple[str, ...] = ()) -> ControlError:
        """Return an error that names the text and the line."""
        return ControlError(f"{self._name}, line {self.line}: {what}", why=why, try_=try_)

    def peek(self) -> str:
        """Skip white space, and return the next character; nothing at the end."""
        while (found := _NOT_BLANK.search(self._window, self._position)) is None:
            self._position = len(self._window)
            if not self._extend(1):
                return ""
        self._position = found.start()
        self._count_lines(self._position)
        return found[0]

    def first_name(self) -> str:
        """Return the first name in the object that follows, if one does."""
        self.peek()
        self._extend(_LOOKAHEAD)
        found = _FIRST_NAME.match(self._window, self._position)
        return found[1] if found else ""

    def value(self) -> Any:
        """Return the next value."""
        if not self.peek():
            raise self._cut_off()
        while True:
            size = len(self._window) - self._position
            try:
                value, end = _DECODER.raw_decode(self._window, self._position)
            except json.JSONDecodeError as error:
                is_open = error.msg.startswith("Unterminated string")
                if not is_open and error.pos + _LOOKAHEAD < len(self._window):
                    raise self._invalid(error) from None
                if size > MAX_VALUE_CHARACTERS:
                    limit = format_size(MAX_VALUE_CHARACTERS)
                    raise self.error("the entry is too long", f"the limit is {limit}") from None
                if not self._extend(2 * size):  # doubling keeps the time linear
                    is_cut = is_open or not self._window[error.pos :].strip()
                    raise self._cut_off() if is_cut else self._invalid(error) from None
            except ValueError, RecursionError:
                raise self.error("a number is too long, or the nesting too deep") from None
            else:
                if end + _LOOKAHEAD <= len(self._window) or not self._extend(size + _LOOKAHEAD):
                    self._position = end
                    return value

    def elements(self) -> Iterator[Any]:
        """Yield the values of the array that follows."""
        for _ in self._items("[", "]"):
            yield self.value()

    def names(self) -> Iterator[str]:
        """Yield the names in the object that follows. The caller reads the value of each."""
        for _ in self._items("{", "}"):
            self._expect('"')
            name = self.value()
            self._expect(":")
            self._position += 1
            yield name

    def _items(self, opening: str, closing: str) -> Iterator[None]:
        self._expect(opening)
        self._position += 1
        if self.peek() != closing:
            yield
            while self._expect("," + closing) == ",":
                self._position += 1
                yield
        self._position += 1

    def _expect(self, characters: str) -> str:
        """Return the next character, which must be one of these."""
        found = self.peek()
        if not found:
            raise self._cut_off()
        if found not in characters:
            raise self.error("this is not valid JSON", f"expected {' or '.join(characters)}")
        return found

    def _extend(self, size: int) -> bool:
        """Read until the window has `size` unread characters; return whether it grew."""
        missing = size - (len(self._window) - self._position)
        added = []
        while missing > 0 and (piece := next(self._pieces, None)) is not None:
            added.append(piece)
            missing -= len(piece)
        if not any(added):
            return False
        self._count_lines(self._position)
        self._window = self._window[self._position :] + "".join(added)
        self._position = self._counted = 0
        return True

    def _count_lines(self, end: int) -> None:
        self.line += self._window.count("\n", self._counted, end)
        self._counted = end

    def _invalid(self, error: json.JSONDecodeError) -> ControlError:
        why = error.msg.removesuffix(" at")
        return self.error("this is not valid JSON", why[0].lower() + why[1:])

    def _cut_off(self) -> ControlError:
        return self.error("the file is incomplete", "it ends in the middle of a JSON value")
