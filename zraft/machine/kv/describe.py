"""Describes the store's operations to people. `OPERATIONS` has one row for each."""

import re
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from zraft.core.model import EntryType
from zraft.errors import DecodeError
from zraft.inputs.units import format_ms
from zraft.machine.base import CommandError
from zraft.machine.kv import commands as kv
from zraft.protocol.entries import decode_entry
from zraft.text import escape_controls

VALUE_CHARACTERS = 32
_PRIVATE = re.compile(rb"zraft/(queue|lock|election)/")


class Row(NamedTuple):
    """How one kind of operation is shown."""

    call: str
    """Its name in records of calls, and in the faults that choose calls. Never change one."""
    label: str
    """For the dashboard: a few characters, in which `{key}` and `{value}` are filled in."""
    text: Callable[[Any], str]
    """For `node inspect`: all that it does."""


def _row[T](kind: type[T], call: str, label: str, text: Callable[[T], str]) -> tuple[type, Row]:
    return kind, Row(call, label, text)


def _query(kind: type, call: str) -> tuple[type, Row]:
    """Return the row of a query that no transaction can hold, so that no log shows it."""
    return kind, Row(call, "", lambda _: call)


def _set(op: kv.Set) -> str:
    value = "(kept)" if op.value is None else show(op.value)
    return f"put {show(op.key)}={value}" + (f" with lease {op.lease:x}" if op.lease else "")


def _cas(op: kv.Cas) -> str:
    expect = "absent" if op.expect is None else show(op.expect)
    return f"cas {show(op.key)} {expect} → {show(op.value)}"


def _txn(op: kv.Txn) -> str:
    head = f"txn if {len(op.compares)} hold" if op.compares else "txn"
    otherwise = f" else {_branch(op.otherwise)}" if op.otherwise else ""
    return f"{head} then {_branch(op.then) or 'nothing'}{otherwise}"


def _branch(ops: Sequence[kv.Operation]) -> str:
    text = "; ".join(f"({_txn(op)})" if isinstance(op, kv.Txn) else text_of(op) for op in ops[:3])
    return f"{text}; and {len(ops) - 3} more" if len(ops) > 3 else text


def _keys(op: kv.Range | kv.Take | kv.DeleteRange | kv.DeleteAll) -> str:
    if op.end is None:
        return show(op.start)
    return f"[{show(op.start)}, {show(op.end) if op.end else 'end'})"


def _leases(op: kv.Renew | kv.Expire) -> str:
    return " ".join(f"{lease:x}" for lease in op.leases[:3]) + ("…" if len(op.leases) > 3 else "")


def _bounds(op: kv.SetBounds) -> str:
    return (
        f"keep {op.bounds.revisions} revisions, {format_ms(op.bounds.age_ms)}, "
        f"{op.bounds.history_bytes} bytes of history; {op.bounds.max_bytes} bytes in all"
        + "".join(f"; {most} operations in a branch" for most in op.bounds.recorded[4:])
    )


_ROWS = [
    _row(kv.Put, "put", "{key}={value}", lambda op: f"put {show(op.key)}={show(op.value)}"),
    _row(kv.Set, "put", "{key}={value}", _set),
    _row(kv.Delete, "delete", "−{key}", lambda op: f"delete {show(op.key)}"),
    _row(kv.Cas, "cas", "cas {key}", _cas),
    _row(kv.Incr, "incr", "incr {key}", lambda op: f"incr {show(op.key)} by {op.by}"),
    _row(kv.Txn, "txn", "txn", _txn),
    _row(kv.Get, "get", "", lambda op: f"get {show(op.key)}"),
    _row(kv.Range, "range", "", lambda op: f"range {_keys(op)}"),
    _row(kv.Take, "delete", "", lambda op: f"take {_keys(op)}"),
    _row(kv.DeleteRange, "delete", "", lambda op: f"delete {_keys(op)}"),
    _row(kv.DeleteAll, "delete", "", lambda op: f"delete {_keys(op)}"),
    _row(kv.Grant, "grant", "lease", lambda op: f"grant a lease for {format_ms(op.ttl_ms)}"),
    _row(kv.Revoke, "revoke", "lease", lambda op: f"revoke lease {op.lease:x}"),
    _row(kv.Renew, "keepalive", "lease", lambda op: f"renew {_leases(op)}"),
    _row(kv.Expire, "command", "lease", lambda op: f"expire {_leases(op)}"),
    _row(kv.Compact, "compact", "compact", lambda op: f"compact to revision {op.revision}"),
    _row(kv.Advance, "command", "", lambda op: f"skip {op.by} revisions after a restore"),
    _row(kv.Raise, "command", "", lambda op: f"raise the revision to {op.revision}"),
    _row(kv.SetBounds, "command", "", _bounds),
    _query(kv.LeaseQuery, "timetolive"),
    _query(kv.ListLeases, "leases"),
    _query(kv.Watch, "watch"),
    _query(kv.LevelQuery, "query"),
    _query(kv.TimeQuery, "query"),
]
OPERATIONS = dict(_ROWS)


def text_of(op: kv.Command | kv.Operation) -> str:
    """Return an operation in words."""
    return OPERATIONS[type(op)].text(op)


def entry_text(payload: bytes) -> str:
    """Return the label of an encoded entry; it is empty unless that is a command of the store.

    Of a queue, a lock or an election it gives only that word, because read-only links and exports
    show labels too.
    """
    try:
        entry = decode_entry(payload)
        if entry.type != EntryType.COMMAND:
            return ""
        command = kv.decode_command(entry.body)
    except DecodeError, CommandError:
        return ""
    key, value = getattr(command, "key", b""), getattr(command, "value", None) or b""
    if private := _PRIVATE.match(key):
        return private[1].decode()
    return OPERATIONS[type(command)].label.format(key=_plain(key), value=_plain(value))


def operation_text(kind: str, key: str, value: object = None) -> str:
    """Return the label of an operation; `kind` is its name in a recorded history."""
    label = next((row.label for row in OPERATIONS.values() if row.call == kind), "")
    return label.format(key=key, value=value) or f"{kind} {key}"


def _plain(data: bytes) -> str:
    return data[:40].decode(errors="replace")


def show(data: bytes) -> str:
    """Return bytes as text if possible, cut to fit into a line."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return show_bytes(data)
    if escape_controls(text) != text:
        return show_bytes(data)
    if len(text) > VALUE_CHARACTERS:
        return f"{text[:VALUE_CHARACTERS]}… ({len(data)} bytes)"
    return text or '""'


def show_bytes(data: bytes) -> str:
    """Return the first bytes in hex, and the length."""
    shown = data[: VALUE_CHARACTERS // 2].hex()
    more = "…" if len(data) > VALUE_CHARACTERS // 2 else ""
    return f"0x{shown}{more} ({len(data)} bytes)"
