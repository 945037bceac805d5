"""The reader for user-supplied files: settings, hosts, transactions, histories, imports.

Text is UTF-8, UTF-16 (what PowerShell's `>` writes) or UTF-32, with or without a byte order mark.
Lines end with LF, CRLF or CR. The source is a path, or `-` for standard input. It is opened once
and never rewound, so it may be a pipe, and reading stops at the caller's limit.

`what` names the kind of file in errors, such as "the hosts file". `error` is the class of these
errors, which decides the exit code.
"""

import codecs
import contextlib
import io
import itertools
import json
import os
import re
import stat
import sys
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import Any

from zraft.errors import ControlError, ZraftError
from zraft.inputs.units import format_size
from zraft.text import printable

type Source = str | os.PathLike[str]

STDIN = "-"
INPUT_COPY = "zraft-standard-input"
"""The name of a temporary copy of standard input, for a file that is read more than once."""
LINE_LIMIT = 16 * 1024 * 1024
"""Characters in a line, for files that have no limit of their own."""
MAX_DOTS = 256
"""In a line of TOML: tomllib's memory grows with the square of the parts of a dotted key."""

_BLOCK_BYTES = 256 * 1024
_HEAD_BYTES = 4  # enough to tell the encodings apart
_LINE_END = re.compile(r"\r\n?|\n")
_PACKED = (
    (b"\x1f\x8b", "it is compressed with gzip", "gzip -dc"),
    (b"\x28\xb5\x2f\xfd", "it is compressed with zstd", "zstd -dc"),
    (b"\xfd7zX", "it is compressed with xz", "xz -dc"),
    (b"PK\x03\x04", "it is a zip archive or an office document", "unzip -p"),
)


def name_of(source: Source) -> str:
    """Return the name of a source for messages."""
    path = os.fspath(source)
    return "standard input" if path == STDIN else printable(path)


def shown_path(path: Path) -> str:
    """Return a path for a sentence. A copy of standard input is gone when that is read."""
    return name_of(STDIN) if path.name == INPUT_COPY else str(path)


def typed_path(path: Path) -> str:
    """Return a path as the argument of a command, which is `-` for such a copy."""
    return STDIN if path.name == INPUT_COPY else str(path)


def packing_of(path: Path) -> tuple[str, str] | None:
    """Return how a regular file is compressed, and the command that unpacks it; else None."""
    with contextlib.suppress(OSError):
        if path.is_file():
            with path.open("rb") as file:
                head = file.read(max(len(magic) for magic, _, _ in _PACKED))
            for magic, why, unpacker in _PACKED:
                if head.startswith(magic):
                    return why, unpacker
    return None


def read_bytes(
    source: Source, *, what: str, limit_bytes: int, error: type[ZraftError] = ControlError
) -> bytes:
    """Return the bytes of a file as they are."""
    return b"".join(_File(source, what, limit_bytes, error).blocks())


def read_text(
    source: Source,
    *,
    what: str,
    limit_bytes: int,
    error: type[ZraftError] = ControlError,
    keep_bytes: bool = False,
) -> str:
    """Return the text of a file, with LF for each line end.

    With `keep_bytes`, bytes that are not UTF-8 become surrogates, as in `sys.argv`.
    """
    return "".join(_File(source, what, limit_bytes, error).text(keep_bytes))


def read_pieces(
    source: Source,
    *,
    what: str,
    limit_bytes: int | None,
    error: type[ZraftError] = ControlError,
    keep_bytes: bool = False,
) -> Iterator[str]:
    """Yield the text of a file in pieces of any length, for formats that are not made of lines."""
    return _File(source, what, limit_bytes, error).text(keep_bytes)


def read_lines(
    source: Source,
    *,
    what: str,
    limit_bytes: int | None,
    line_limit: int = LINE_LIMIT,
    error: type[ZraftError] = ControlError,
    keep_returns: bool = False,
) -> Generator[str]:
    """Yield every line without its end, blank ones too, holding one at a time in memory.

    With `keep_returns`, a CR is data, unless the first line ends in the same way.
    """
    file = _File(source, what, limit_bytes, error)
    begun: list[str] = []
    length, number = 0, 1
    for piece in file.text(keep_bytes=False, keep_returns=keep_returns):
        for position, part in enumerate(piece.split("\n")):
            if position:
                yield "".join(begun)
                begun, length, number = [], 0, number + 1
            begun.append(part)
            length += len(part)
            if length > line_limit:
                raise error(
                    f"{name_of(source)}, line {number}: the line is too long",
                    why=f"the limit for a line of {what} is {format_size(line_limit)}",
                )
    if length:
        yield "".join(begun)


def parse_toml(text: str) -> dict[str, Any]:
    """Parse TOML; ValueError if it is invalid or too expensive to parse."""
    import tomllib

    for number, line in enumerate(text.split("\n"), 1):
        if line.count(".") > MAX_DOTS and not line.lstrip().startswith("#"):
            raise ValueError(f"line {number} has more than {MAX_DOTS} dots")
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        for number, line in enumerate(text.split("\n"), 1):
            if f"(at line {number}," in str(error) and {*line} & {*"\u00a0\u2007\u202f"}:
                raise ValueError(f"{error}: replace its no-break space by a plain one") from None
        raise
    except RecursionError:
        raise ValueError("its values are nested too deeply") from None


class _File:
    """An input source, with the context for its error messages."""

    def __init__(
        self, source: Source, what: str, limit_bytes: int | None, error: type[ZraftError]
    ) -> None:
        self._path = os.fspath(source)
        self._name = name_of(source)
        self._what = what
        self._limit_bytes = limit_bytes
        self._error = error

    def blocks(self) -> Iterator[bytes]:
        try:
            with self._open() as stream:
                self._check_size(_bytes_left(stream))
                total = 0
                while block := stream.read1(_BLOCK_BYTES):
                    total += len(block)
                    self._check_size(total)
                    yield block
        except (OSError, ValueError) as cause:  # ValueError: a path with NUL, a closed stream
            raise self._unreadable(getattr(cause, "strerror", None) or str(cause)) from cause

    def text(self, keep_bytes: bool, keep_returns: bool = False) -> Iterator[str]:
        blocks = self.blocks()
        head = b""
        while len(head) < _HEAD_BYTES and (block := next(blocks, b"")):
            head += block
        encoding = json.detect_encoding(head)
        errors = "surrogateescape" if keep_bytes and encoding.startswith("utf-8") else "strict"
        characters = codecs.getincrementaldecoder(encoding)(errors)
        decoder = io.IncrementalNewlineDecoder(characters, translate=not keep_returns)
        line, line_end = 1, "\n"
        for data in itertools.chain([head], blocks, [None]):
            try:
                piece = decoder.decode(data or b"", final=data is None)
            except UnicodeDecodeError as cause:
                raise self._undecodable(line, cause) from cause
            if keep_returns and line == 1 and (first := _LINE_END.search(piece)):
                line_end = first[0]
            piece = piece.replace(line_end, "\n")
            line += piece.count("\n")
            yield piece

    def _open(self) -> contextlib.AbstractContextManager[Any]:
        if self._path != STDIN:
            return open(self._path, "rb")
        if sys.stdin is None:
            raise self._unreadable("it is closed")
        if isinstance(sys.stdin, io.StringIO):  # a program that calls `main` may put text there
            return io.BytesIO(sys.stdin.read().encode(errors="surrogateescape"))
        return contextlib.nullcontext(sys.stdin.buffer)

    def _check_size(self, size_bytes: int) -> None:
        if self._limit_bytes is not None and size_bytes > self._limit_bytes:
            raise self._error(
                f"{self._name}: {self._what} is too large",
                why=f"the limit is {format_size(self._limit_bytes)} ({self._limit_bytes:,} bytes)",
                try_="check that this is the right file",
            )

    def _unreadable(self, why: str) -> ZraftError:
        return self._error(
            f"{self._name}: {self._what} cannot be read", why=why, try_="check the path"
        )

    def _undecodable(self, first_line: int, cause: UnicodeDecodeError) -> ZraftError:
        before = cause.object[: cause.start].decode(cause.encoding, errors="replace")
        line = first_line + len(_LINE_END.findall(before))
        return self._error(
            f"{self._name}, line {line}: {self._what} is not UTF-8 or UTF-16 text",
            why=f"it has the byte 0x{cause.object[cause.start]:02x}; the file may be in another"
            " encoding, such as Windows-1252, or be compressed or binary",
            try_="save it as UTF-8",
        )


def _bytes_left(stream: Any) -> int:
    """Return how much there is to read in a regular file; 0 for a pipe, whose size is unknown."""
    try:
        status = os.fstat(stream.fileno())
    except OSError:  # a stream in memory
        return 0
    return int(status.st_size - stream.tell()) if stat.S_ISREG(status.st_mode) else 0
