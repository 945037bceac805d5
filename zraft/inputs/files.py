"""The reader for user-supplied files: settings, hosts, transactions, histories, imports.

Text is UTF-8, with or without a byte order mark, or UTF-16 with one (what PowerShell's `>` writes).
Lines end with LF, CRLF or CR. The source is a path, or `-` for standard input. It is opened once
and never rewound, so it may be a pipe, and reading stops at the caller's limit.

`what` names the kind of file in errors, such as "the hosts file". `error` is the class of these
errors, which decides the exit code.
"""

from __future__ import annotations

import codecs
import contextlib
import io
import itertools
import os
import re
import stat
import sys
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import Any, TypeAlias

from zraft.errors import ControlError, ZraftError
from zraft.inputs.text import printable, quoted
from zraft.inputs.units import format_size

Source: TypeAlias = str | os.PathLike[str]

STDIN = "-"
LINE_LIMIT = 16 * 1024 * 1024
"""Characters in a line, for files that have no limit of their own."""
MAX_DOTS = 256
"""In a line of TOML: tomllib's memory grows with the square of the parts of a dotted key."""

_BLOCK_BYTES = 256 * 1024
_HEAD_BYTES = 4  # enough to tell the encodings apart
_LINE_END = re.compile(r"\r\n?")
_PACKED = (
    (b"\x1f\x8b", "it is compressed with gzip", "gzip -dc"),
    (b"\x28\xb5\x2f\xfd", "it is compressed with zstd", "zstd -dc"),
    (b"\xfd7zX", "it is compressed with xz", "xz -dc"),
    (b"PK\x03\x04", "it is a zip archive or an office document", "unzip -p"),
)
_NOT_TEXT = (
    (codecs.BOM_UTF32_LE, "it is UTF-32", "iconv -f UTF-32 -t UTF-8"),
    (codecs.BOM_UTF32_BE, "it is UTF-32", "iconv -f UTF-32 -t UTF-8"),
    *_PACKED,
)
_BACKUPS = (
    (bytes(8) + b"\x04" + bytes(7) + b"\xed\xda\x0c\xed", "a snapshot of etcd"),
    (b"zSNP\x01", "a backup or a snapshot of zraft"),
)


def name_of(source: Source) -> str:
    """Return the name of a source for messages."""
    path = os.fspath(source)
    return "standard input" if path == STDIN else printable(path)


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
) -> Generator[str, None, None]:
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
        encoding, mark = self._encoding(head)
        errors = "surrogateescape" if keep_bytes and encoding == "UTF-8" else "strict"
        decoder = codecs.getincrementaldecoder(encoding)(errors)
        line, held, line_end = 1, "", _LINE_END
        for data in itertools.chain([head.removeprefix(mark)], blocks, [None]):
            try:
                piece = held + decoder.decode(data or b"", final=data is None)
            except UnicodeDecodeError as cause:
                before = held + cause.object[: cause.start].decode(encoding)
                line += _LINE_END.sub("\n", before).count("\n")
                raise self._undecodable(line, encoding, cause) from cause
            # A CR at the end of a block may be the first half of a CRLF.
            held = "\r" if data is not None and piece.endswith("\r") else ""
            piece = piece.removesuffix(held)
            if keep_returns and line == 1 and (first := re.search(r"\r\n?|\n", piece)):
                line_end = re.compile(first[0])
            piece = line_end.sub("\n", piece)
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

    def _encoding(self, head: bytes) -> tuple[str, bytes]:
        """Return the encoding that the first bytes announce, and its byte order mark."""
        for magic, why, converter in _NOT_TEXT:
            if head.startswith(magic):
                raise self._not_text(why, converter)
        for magic, kind in _BACKUPS:
            if head.startswith(magic):
                path = "FILE" if self._path == STDIN else quoted(self._path)
                raise self._error(
                    f"{self._name}: {self._what} is not text",
                    why=f"it is {kind}",
                    try_=f"zraft backup restore {path} -C NAME    makes a new cluster from it",
                )
        for encoding in ("UTF-8", "UTF-16LE", "UTF-16BE"):
            if head.startswith(mark := "\ufeff".encode(encoding)):
                return encoding, mark
        match tuple(head[:_HEAD_BYTES]):
            case (first, 0, second, 0) if first and second:
                unmarked = "UTF-16LE"
            case (0, first, 0, second) if first and second:
                unmarked = "UTF-16BE"
            case _:
                return "UTF-8", b""
        why = "it looks like UTF-16 without a byte order mark"
        raise self._not_text(why, f"iconv -f {unmarked} -t UTF-8")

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

    def _not_text(self, why: str, converter: str) -> ZraftError:
        return self._error(
            f"{self._name}: {self._what} is not UTF-8 text",
            why=why,
            try_=f"convert it: {converter} {quoted(self._path)}",
        )

    def _undecodable(self, line: int, encoding: str, cause: UnicodeDecodeError) -> ZraftError:
        guess = "; the file may be Latin-1 or Windows-1252" if encoding == "UTF-8" else ""
        return self._error(
            f"{self._name}, line {line}: {self._what} is not {encoding} text",
            why=f"{cause.reason} at byte 0x{cause.object[cause.start]:02x}{guess}",
            try_="save it as UTF-8",
        )


def _bytes_left(stream: Any) -> int:
    """Return how much there is to read in a regular file; 0 for a pipe, whose size is unknown."""
    try:
        status = os.fstat(stream.fileno())
    except OSError:  # a stream in memory
        return 0
    return int(status.st_size - stream.tell()) if stat.S_ISREG(status.st_mode) else 0
