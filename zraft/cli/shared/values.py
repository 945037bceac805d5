"""Parsing and printing of keys, values and lease ids, for `zraft kv` and `zraft lease`."""

import os
from typing import Any

from zraft.advice import suggest
from zraft.cli.durations import format_ms
from zraft.cli.errors import usage_error
from zraft.cli.kv_text.values import (
    decode,
    encode_text,
    excerpt,
    format_lease,
    key_fields,
    lease_id,
)
from zraft.errors import ControlError, TooLargeError
from zraft.text import escape_controls, printable_bytes
lazy from zraft.cli.output import Output
lazy from zraft.inputs.files import STDIN, read_bytes, read_text
lazy from zraft.machine.kv.results import KeyValue
lazy from zraft.protocol.client import Answer

ENCODINGS = ("utf8", "base64", "hex", "raw")
MAX_VALUE_BYTES = 1600 << 10  # the largest request
MAX_ENCODED_BYTES = 10 << 20  # hex with spaces, saved as UTF-16, takes six bytes for one


def to_bytes(argument: str) -> bytes:
    """Return the bytes that were typed."""
    return os.fsencode(argument)


def check_encoding(encoding: str | None) -> None:
    """Raise ControlError unless `--encoding` names an encoding."""
    if encoding is not None and encoding not in ENCODINGS:
        raise usage_error(f'--encoding: no encoding "{encoding}"', ENCODINGS, encoding)


def parse_value(argument: str, encoding: str | None) -> bytes:
    """Return the value of an argument, or of stdin for `-`."""
    check_encoding(encoding)
    data = _read_value(encoding) if argument == "-" else to_bytes(argument)
    try:
        return decode(data, encoding)
    except ValueError as error:
        raise ControlError(f"the value is not {encoding}", why=str(error)) from None


def _read_value(encoding: str | None) -> bytes:
    if encoding in {"hex", "base64"}:
        return read_text(STDIN, what="the encoded value", limit_bytes=MAX_ENCODED_BYTES).encode()
    return read_bytes(STDIN, what="the value", limit_bytes=MAX_VALUE_BYTES, error=TooLargeError)


def parse_lease(argument: str) -> int:
    """Return the lease that an argument names."""
    lease = lease_id(argument.strip())
    if lease is None:
        raise ControlError(
            f'"{excerpt(argument)}" is not a lease id',
            why="a lease id has up to 16 hexadecimal digits",
            try_=suggest("lease list"),
        )
    return lease


def format_left(left_ms: int) -> str:
    """Return what is left of a lease, which the store knows to within a second."""
    return f"{left_ms // 1000}s" if left_ms < 60_000 else format_ms(left_ms)


def shown(data: bytes, encoding: str | None = None) -> str:
    """Return a key or a value as one line of printable text."""
    if encoding in {"hex", "base64"}:
        return encode_text(data, encoding)[0]
    try:
        return escape_controls(data.decode())
    except UnicodeDecodeError:
        return printable_bytes(data)


def explain_no_match(out: Output, prefix: str) -> None:
    """Say why no key has a prefix, if it was written as a pattern."""
    if "*" in prefix and not out.machine:
        out.message("a prefix is plain text: * is no wildcard")


def write_value(out: Output, data: bytes, encoding: str | None, end: bytes = b"\n") -> None:
    """Write a value to stdout, and `end` unless the encoding is `raw`."""
    if encoding in {"hex", "base64"}:
        out.line(encode_text(data, encoding)[0])
        return
    if out.stdout.isatty() and encoding != "raw":
        # Another client wrote this value, so escape terminal control characters.
        data = escape_controls(data.decode(errors="backslashreplace"), keeps_lines=True).encode()
    write_bytes(out, data if encoding == "raw" else data + end)


def write_bytes(out: Output, data: bytes) -> None:
    """Write bytes to stdout as they are, whatever the locale."""
    out.stdout.flush()
    binary = getattr(out.stdout, "buffer", None)
    if binary is None:
        out.stdout.write(data.decode(errors="backslashreplace"))
    else:
        binary.write(data)
        binary.flush()


def served_fields(answer: Answer) -> dict[str, Any]:
    """Return the JSON fields about the node that answered."""
    return {
        "served_by": answer.node,
        "via": answer.via,
        "term": answer.term,
        "index": answer.index,
    }


def item_fields(item: KeyValue, encoding: str | None, keys_only: bool = False) -> dict[str, Any]:
    """Return the JSON fields of a key with its value, revisions and lease."""
    fields = key_fields(item.key)
    if not keys_only:
        fields["value"], fields["encoding"] = encode_text(item.value, encoding)
    fields |= {
        "rev": item.mod_revision,
        "create_rev": item.create_revision,
        "version": item.version,
    }
    if item.lease:
        fields["lease"] = format_lease(item.lease)
    return fields
