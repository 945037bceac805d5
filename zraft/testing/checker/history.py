"""The format of single-key histories: one JSON object per operation and line.

    {"process":"c3.0","op":"cas","key":"k17","expected":"c1.4;","value":"c3.9;","output":true,
     "invoke":1720000123,"return":1720009876,"status":"ok","note":{"node":"n2","index":812}}

`op` is get, put, delete, cas, append or incr. `output` is the answer: for get a value or null (no
such key), for cas and delete true or false, for append and incr the new value. Except for get, null
means that the result was not recorded. `status` is ok, fail (certainly NOT applied) or unknown
(`return` is null: it may take effect at any later time, or never). `invoke` and `return` are
nanoseconds on one clock that all clients share (CLOCK_MONOTONIC of one host, or a simulator's). A
value is a string or a number. A key that was never written reads as null. Other fields are ignored.
`note` has the node that answered, the log index and the term, for display and for `log_order`.

This module reads, validates and writes the format. The checker is in `linearizability`.
"""

import errno
import os
import re
import stat
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from types import TracebackType
from typing import Annotated, Any, BinaryIO, Literal, get_args

import msgspec

from zraft._pickling import PicklableError
from zraft.advice import suggest
from zraft.errors import EXIT_DATA, ControlError, DecodeError, Steps
from zraft.inputs.files import STDIN, Source, name_of, read_lines, read_pieces
from zraft.text import printable

Value = str | int | float
"""What a key holds; null in a history means that the key does not exist."""

Kind = Literal["get", "put", "delete", "cas", "append", "incr"]
Status = Literal["ok", "fail", "unknown"]
MAX_NUMBER = (1 << 62) - 1
Number = Annotated[int, msgspec.Meta(ge=-MAX_NUMBER, le=MAX_NUMBER)]
"""A time or a revision. The checkers use larger numbers for "never"."""

MAX_HISTORY_BYTES = 256 << 20
_RAW_BYTE = re.compile("[\udc80-\udcff]")

EXAMPLE = '{"process":1,"op":"put","key":"k","value":"v","invoke":1,"return":2,"status":"ok"}'


class HistoryError(DecodeError):
    """A line of a history breaks a rule of the format; the message has file and line."""

    code = "history"
    exit_code = EXIT_DATA


class LineError(PicklableError):
    """An error in one line, to which the caller adds the file's name."""

    def __init__(self, line: int, what: str, why: str, try_: Steps = ()) -> None:
        """Record the line number and the message parts, which may quote the file."""
        super().__init__(what)
        self.line, self.what, self.why, self.try_ = line, what, why, try_

    def in_file(self, name: str) -> HistoryError:
        """Return the user-facing error for the file `name`."""
        what = f"{name}:{self.line}: {printable(self.what)}"
        return HistoryError(what, why=printable(self.why), try_=self.try_)


class Operation(msgspec.Struct, frozen=True, kw_only=True):
    """One client operation with its invocation time, return time, status and result."""

    process: str | int
    op: Kind
    key: str
    expected: Value | None = None  # for cas; null: the key must not exist
    value: Value | None = None  # put, cas: the new one; append: what to add; incr: how much
    output: Value | bool | None = None
    invoke_ns: Number = msgspec.field(name="invoke")
    return_ns: Number | None = msgspec.field(name="return", default=None)
    status: Status
    note: dict[str, Any] = {}

    @property
    def is_write(self) -> bool:
        """Whether it may have changed something: every operation but get."""
        return self.op != "get"


_decoder = msgspec.json.Decoder(Operation)
_encoder = msgspec.json.Encoder()


def find_fault(op: Operation) -> str | None:
    """Return the rule of the format that an operation breaks, or None."""
    if op.status == "unknown":
        if op.return_ns is not None:
            return 'an unknown outcome stays open: its "return" is null'
    elif op.return_ns is None:
        if op.status == "ok":
            return 'an operation with status "ok" has a "return" time'
    elif op.return_ns < op.invoke_ns:
        return f'"return" ({op.return_ns}) is before "invoke" ({op.invoke_ns})'
    match op.op:
        case "put" | "cas":
            if op.value is None:
                return f'a {op.op} has a "value"'
        case "append":
            if not isinstance(op.value, str):
                return 'the "value" of an append is a string'
        case "incr":
            if op.value is not None and not isinstance(op.value, int):
                return 'the "value" of an incr is an integer, or null for 1'
        case "get" | "delete":
            pass
    return _find_output_fault(op) if op.status == "ok" else None


def _find_output_fault(op: Operation) -> str | None:
    output = op.output
    match op.op:
        case "get":
            return 'the "output" of a get is a value or null' if type(output) is bool else None
        case "cas" | "delete":
            good = output is None or type(output) is bool
            return None if good else f'the "output" of a {op.op} is true, false or null'
        case "append":
            good = output is None or isinstance(output, str)
            return None if good else 'the "output" of an append is the new string, or null'
        case "incr":
            good = output is None or type(output) is int
            return None if good else 'the "output" of an incr is the new integer, or null'
        case "put":
            return None


def decode_operation(line: bytes) -> Operation:
    """Return the operation in one line.

    Raises:
        HistoryError: it is not a JSON object, a field is missing or has a wrong type, or a rule of
            the format is broken.
    """
    try:
        op = _decoder.decode(line)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        why = _lower(str(error))
        for name, choices in (("op", Kind), ("status", Status)):
            if why.endswith(f"`$.{name}`"):
                why += f'; "{name}" is one of {", ".join(get_args(choices))}'
        raise HistoryError(
            "this is not an operation", why=why, try_=f"a line like {EXAMPLE}"
        ) from None
    fault = find_fault(op)
    if fault is None:
        # A missing field would silently mean "no such key" here, which would change the verdict.
        if op.op == "cas" and op.expected is None and b'"expected"' not in line:
            fault = 'a cas has "expected"; null means that there must be no such key'
        elif op.op == "get" and op.status == "ok" and op.output is None and b'"output"' not in line:
            fault = 'a get with status "ok" has an "output"; null means that there was no such key'
    if fault is not None:
        raise HistoryError("this operation breaks a rule of the format", why=fault)
    return op


def _lower(text: str) -> str:
    return text if text[:2].isupper() else text[:1].lower() + text[1:]


def to_fields(op: Operation) -> dict[str, Any]:
    """Return the fields for an operation's line: only those that have a meaning for it."""
    fields: dict[str, Any] = {"process": op.process, "op": op.op, "key": op.key}
    if op.op == "cas":
        fields["expected"] = op.expected
    if op.value is not None:
        fields["value"] = op.value
    fields |= {
        "output": op.output,
        "invoke": op.invoke_ns,
        "return": op.return_ns,
        "status": op.status,
    }
    if op.note:
        fields["note"] = op.note
    return fields


def encode_operation(op: Operation) -> bytes:
    """Return an operation as one line, without the line break."""
    return _encoder.encode(to_fields(op))


def numbered_lines(source: Source) -> Iterator[tuple[int, str]]:
    """Yield the lines of a history with their numbers. All of it may be on one line.

    The whole text is read before the first line is parsed. Operations take several times the memory
    of their lines, and the size of a pipe's input is not known in advance. Bytes that are not UTF-8
    become surrogates, because a log may have them in lines that do not matter.
    """
    try:
        if source != STDIN and stat.S_ISDIR(os.stat(source).st_mode):
            raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR))
    except (OSError, ValueError) as error:  # a wrong argument, not wrong data
        raise ControlError(
            f"{name_of(source)}: no such file",
            why=getattr(error, "strerror", None) or str(error),
            try_="check the path, or record a history: " + suggest("check run"),
        ) from None
    pieces = read_pieces(
        source,
        what="the history",
        limit_bytes=MAX_HISTORY_BYTES,
        error=HistoryError,
        keep_bytes=True,
    )
    # As UTF-8: a single emoji makes a str take four bytes for each character.
    return enumerate(
        _drain_lines(deque(piece.encode(errors="surrogateescape") for piece in pieces)), 1
    )


def check_text(number: int, text: str) -> None:
    """Raise LineError if a part of a line has bytes that are not UTF-8."""
    if not text.isascii() and (found := _RAW_BYTE.search(text)):
        why = (
            f"it has the byte 0x{ord(found[0]) & 0xFF:02x}; the file may be Latin-1 or Windows-1252"
        )
        raise LineError(number, "the history is not UTF-8 text", why, "save it as UTF-8")


def _drain_lines(pieces: deque[bytes]) -> Iterator[str]:
    """Yield the lines in pieces of text, and free each piece once it is split."""
    begun: list[str] = []
    while pieces:
        *ended, rest = pieces.popleft().decode(errors="surrogateescape").split("\n")
        if ended:
            ended[0], begun = "".join([*begun, ended[0]]), []
        begun.append(rest)
        yield from ended
    if last := "".join(begun):
        yield last


def decode_lines[T](lines: Iterable[tuple[int, str]], decode: Callable[[bytes], T]) -> Iterator[T]:
    """Decode numbered JSON lines, skipping blank ones. LineError names a bad line."""
    for number, text in lines:
        if text.strip():
            try:
                yield decode(text.encode())
            except HistoryError as error:
                raise LineError(number, error.what, error.why or "", error.try_) from None


def read_decoded[T](path: Path, decode: Callable[[bytes], T]) -> list[T]:
    """Decode all lines of a file that a run recorded, without a size limit.

    Raises:
        HistoryError: a line breaks the format, or the file cannot be read (exit 65).
    """
    lines = read_lines(path, what="the history", limit_bytes=None, error=HistoryError)
    try:
        return [*decode_lines(enumerate(lines, 1), decode)]
    except LineError as error:
        raise error.in_file(name_of(path)) from None
    finally:
        lines.close()  # or the error's traceback keeps the file open


def read_history(path: Path) -> list[Operation]:
    """Return the operations of a file, in its order; HistoryError names file and line."""
    return read_decoded(path, decode_operation)


def write_history(path: Path, operations: Iterable[Operation]) -> None:
    """Write a whole history, and replace an existing file."""
    with HistoryWriter(path) as writer:
        for op in operations:
            writer.write(op)


class HistoryWriter:
    """Writes operations to a file as they end. Each one must obey the format.

    Lines are buffered until `flush` or `close`. A history is diagnostic data, so it is not synced.
    """

    def __init__(self, path: Path) -> None:
        """Create the file, or empty it."""
        self._file: BinaryIO = open(path, "wb")  # noqa: SIM115  # closed by `close`
        self.count = 0

    def __enter__(self) -> HistoryWriter:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def write(self, op: Operation) -> None:
        """Add an operation."""
        fault = find_fault(op)
        assert fault is None, f"{fault}: {op}"
        self._file.write(encode_operation(op) + b"\n")
        self.count += 1

    def flush(self) -> None:
        """Flush the buffer, so that other processes can read all lines."""
        self._file.flush()

    def close(self) -> None:
        """Write what is left and close the file."""
        self._file.close()
