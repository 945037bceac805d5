"""The statements of a script, or of a person at a prompt with history."""

import os
import re
import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from types import ModuleType

from zraft.cli.kv_text.values import excerpt
from zraft.cli.shared.values import MAX_VALUE_BYTES
from zraft.errors import TooLargeError
from zraft.inputs.units import format_size

HISTORY_LINES = 1000

_QUOTED = r"""'[^']*'|"[^"]*"|`[^`]*`|\[[^]]*]"""
_COMMENT_OR_QUOTED = re.compile(rf"--[^\n]*|/\*.*?\*/|({_QUOTED})", re.DOTALL)
_CLOSERS = {"'": "'", '"': '"', "`": "`", "[": "]", "--": "\n", "/*": "*/"}
_COMMENT_CLOSERS = frozenset({"\n", "*/"})
# Some code with its closed quotes, and then any opener or semicolon. The bound limits the memory.
_CODE = re.compile(
    rf"""((?:[^'"`[;/-]+|{_QUOTED}|-(?!-)|/(?!\*)){{0,100}})(['"`[;]|--|/\*|)""",
)
_SHORT_PART = 1000  # a string for each line would need several times the memory of the text


class Splitter:
    """Collects lines into statements. A line that begins with a dot is a statement of its own.

    Its time is linear in the length of the script.
    """

    def __init__(self, max_characters: int = MAX_VALUE_BYTES) -> None:
        self._max_characters = max_characters
        self._parts: list[str] = []  # of the next statement, from its first word on
        self._length = 0
        self._trigger_parts = 0  # how many of the parts are known not to end their trigger
        self._closer = ""  # of the open comment, text or quoted name

    @property
    def is_pending(self) -> bool:
        """Whether a statement or a comment has begun, and has not ended."""
        return bool(self._parts or self._closer)

    def feed(self, line: str) -> Iterator[str]:
        """Yield the statements that a line completes; TooLargeError if one is too long."""
        if not self.is_pending and line.lstrip().startswith("."):
            yield line.strip()
            return
        line += "\n"
        at = 0
        while at < len(line):
            if self._closer:
                at = self._read_enclosed(line, at)
                continue
            found = _CODE.match(line, at)
            assert found is not None, "both groups may be empty"
            code, mark = found[1].strip(), found[2]
            self._closer = _CLOSERS.get(mark, "")
            if code or (self._closer and self._closer not in _COMMENT_CLOSERS) or self._parts:
                self._add(found[0])
            if mark == ";" and not self._is_within_trigger():
                yield from self.finish()
            at = found.end()

    def _is_within_trigger(self) -> bool:
        """Ask SQLite about the text since the last semicolon."""
        before = "CREATE TRIGGER t BEGIN;" if self._trigger_parts else ""
        text = "".join(self._parts[self._trigger_parts :]).replace("\0", " ")
        self._trigger_parts = len(self._parts)
        legal = text.encode(errors="replace").decode()
        return bool(text) and not sqlite3.complete_statement(before + legal)

    def _read_enclosed(self, line: str, start: int) -> int:
        """Read through the closer, or else to the end of the line; return that position."""
        end = len(line)
        if (found := line.find(self._closer, start)) >= 0:
            end = found + len(self._closer)
            self._closer = ""
        if self._parts:
            self._add(line[start:end])
        return end

    def _add(self, part: str) -> None:
        if len(self._parts) > self._trigger_parts and len(self._parts[-1]) < _SHORT_PART:
            self._parts[-1] += part
        else:
            self._parts.append(part)
        self._length += len(part)
        if self._length > self._max_characters:
            (statement,) = self.finish()
            raise TooLargeError(
                f"a statement is longer than the limit of {format_size(self._max_characters)}",
                why=f"it begins with: {excerpt(statement)}",
                try_="check that this is SQL, that each statement ends with ; and each text with '",
            )

    def finish(self) -> list[str]:
        """Remove and return what is pending: the last statement of a script needs no semicolon."""
        parts, self._parts = self._parts, []
        self._length = self._trigger_parts = 0
        self._closer = ""
        return ["".join(parts).strip()] if parts else []


def statements_in(lines: Iterable[str], max_characters: int = MAX_VALUE_BYTES) -> Iterator[str]:
    """Yield the statements of a script."""
    splitter = Splitter(max_characters)
    for line in lines:
        yield from splitter.feed(line)
    yield from splitter.finish()


def typed_statements(name: str, history_file: Path, max_characters: int) -> Iterator[str]:
    """Yield the statements that a person types, until Ctrl-D. Ctrl-C drops an unfinished one."""
    history = _History(history_file)
    splitter = Splitter(max_characters)
    while True:
        try:
            line = input(f"{'...' if splitter.is_pending else name:>{len(name)}}> ")
        except KeyboardInterrupt:
            splitter.finish()
            print()  # noqa: T201  # ends the line of `input`
            continue
        except EOFError:
            print()  # noqa: T201
            yield from splitter.finish()
            return
        for statement in splitter.feed(line):
            history.add(statement)
            yield statement


class _History:
    """Whole statements, each on one line. A Python without `readline` has no history."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._readline: ModuleType | None = None
        with suppress(ImportError):
            import readline

            self._readline = readline
            readline.set_auto_history(False)
            readline.set_history_length(HISTORY_LINES)
            with suppress(OSError):  # there is none yet
                readline.read_history_file(path)

    def add(self, statement: str) -> None:
        # On one line, a comment would swallow the rest of the statement.
        code = _COMMENT_OR_QUOTED.sub(lambda found: found[1] or " ", statement)
        line = re.sub(rf"({_QUOTED})|\s+", lambda found: found[1] or " ", code).strip()
        if self._readline is not None:
            self._readline.add_history(line)
            with suppress(OSError):  # the prompt also works with a read-only home
                os.close(os.open(self._path, os.O_WRONLY | os.O_CREAT, 0o600))
                self._readline.write_history_file(self._path)
