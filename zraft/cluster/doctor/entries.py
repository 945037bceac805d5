"""Descriptions of log entries, as `node inspect` prints them in its COMMAND column.

Commands of the built-in store and of replicated objects are spelled out. Others appear as their
length and first bytes. An entry that does not decode is shown as such, because people look at the
log when something is wrong.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from zraft.core.model import Configuration, EntryType
from zraft.errors import DecodeError
from zraft.inputs.text import escape_controls
from zraft.inputs.units import format_ms
from zraft.machine.authorized_keys import AddKey, RevokeKey, UseInvitation, decode_key_change
from zraft.machine.base import CommandError
from zraft.machine.holds import decode_hold_change
from zraft.machine.kv.commands import (
    Advance,
    Cas,
    Compact,
    Delete,
    DeleteAll,
    DeleteRange,
    Expire,
    Get,
    Grant,
    Incr,
    Operation,
    Put,
    Raise,
    Range,
    Renew,
    Revoke,
    Set,
    SetBounds,
    Take,
    Txn,
    decode_command,
)
from zraft.machine.levels import decode_class_version, decode_level
from zraft.machine.objects.calls import describe_call
from zraft.machine.rights.messages import decode_change
from zraft.machine.session_ops import SessionOp, decode_op
from zraft.protocol.entries import Entry, decode_configuration, decode_entry

VALUE_CHARACTERS = 32
KEY_DIGITS = 8
Names = Mapping[int, str]
"""Member id → name."""


class EntryDescription(NamedTuple):
    """A described entry. If it does not decode, `type` is `?` and `text` says why."""

    type: str
    text: str
    entry: Entry | None


def describe_entry(payload: bytes, names: Names) -> EntryDescription:
    """Return the type of an entry and a description of its content."""
    try:
        entry = decode_entry(payload)
    except DecodeError as error:
        return EntryDescription(
            "?", f"{len(payload)} bytes that are not an entry: {error.what}", None
        )
    try:
        kind = EntryType(entry.type).name.lower()
    except ValueError:
        return EntryDescription(f"type {entry.type}", "from a newer version", entry)
    text = ""
    if entry.type == EntryType.COMMAND:
        text = describe_command(entry.body)
    elif entry.type == EntryType.CONFIG:
        text = _describe_config(entry.body, names)
    elif entry.type == EntryType.SESSION:
        return EntryDescription(kind, _describe_session(entry), entry)
    elif entry.type == EntryType.LEVEL:
        text = _describe_level(entry.body)
    elif entry.type == EntryType.ACCESS:
        text = _describe_access(entry.body)
    elif entry.type == EntryType.USERS:
        text = _describe_users(entry.body)
    elif entry.type == EntryType.HOLD:
        text = _describe_hold(entry.body)
    if entry.user:
        text = f"{text} (user {entry.user})"
    if entry.session:
        text = f"{text} (session {entry.session:x} seq {entry.sequence})".strip()
    return EntryDescription(kind, text, entry)


def _describe_level(body: bytes) -> str:
    try:
        number, version = decode_level(body)
        of_class = decode_class_version(body)
    except DecodeError as error:
        return f"not a level: {error.what}"
    if of_class is not None:
        name = of_class.name if of_class.name.isidentifier() else "the class"
        return f"from here on version {of_class.number} of {name}, at level {number}"
    return f"from here on level {number} (zraft {version} or newer)"


def _describe_hold(body: bytes) -> str:
    try:
        is_held = decode_hold_change(body).is_held
    except DecodeError as error:
        return f"not a hold: {error.what}"
    return "holds the commands for a deploy" if is_held else "releases the commands"


def _describe_access(body: bytes) -> str:
    """Describe a change of the access keys. A key is abbreviated to its first digits."""
    try:
        change = decode_key_change(body)
    except DecodeError as error:
        return f"not a change of the keys: {error.what}"
    key = change.key.hex()[:KEY_DIGITS]
    match change:
        case AddKey(_, role, label, lasts_ms):
            lasts = f" for {format_ms(lasts_ms)}" if lasts_ms else ""
            return f"authorize key {key}… as {show(role)} {show(label)}{lasts}"
        case RevokeKey():
            return f"revoke key {key}…"
        case UseInvitation(_, host_key):
            return f"key {host_key.hex()[:KEY_DIGITS]}… joins with the invitation {key}…"


def _describe_users(body: bytes) -> str:
    """Describe a change of the users by its names alone: it may hold a hash or a secret."""
    try:
        change = decode_change(body)
    except CommandError as error:
        return str(error)
    names = filter(None, (getattr(change, field, "") for field in ("name", "role")))
    return " ".join([type(change).__name__, *(show(name.encode()) for name in names)])


def _describe_session(entry: Entry) -> str:
    """Return what the entry does to a session. A new session gets the entry's index as its id."""
    try:
        op, numbers = decode_op(entry.body)
    except DecodeError as error:
        return f"not a session entry: {error.what}"
    match op:
        case SessionOp.OPEN:
            ttl = f", expires {format_ms(numbers[0])} after its last use" if numbers else ""
            return f"open a session{ttl}"
        case SessionOp.RESOLVE:
            return f"resolve {entry.session:x}-{entry.sequence}"
        case SessionOp.KEEP | SessionOp.CLOSE:
            return f"{op.name.lower()} session {entry.session:x}"


def describe_command(body: bytes) -> str:
    """Describe a command of the store or of a replicated object; of others, the first bytes."""
    try:
        command = decode_command(body)
    except CommandError:
        return describe_call(body) or _bytes(body)
    match command:
        case Put() | Delete():
            return _operation(command)
        case Cas():
            expect = "absent" if command.expect is None else show(command.expect)
            return f"cas {show(command.key)} {expect} → {show(command.value)}"
        case Incr():
            return f"incr {show(command.key)} by {command.by}"
        case Txn():
            return _transaction(command)
        case Set():
            return _operation(command)
        case Grant():
            return f"grant a lease for {format_ms(command.ttl_ms)}"
        case Revoke():
            return f"revoke lease {command.lease:x}"
        case Renew() | Expire():
            leases = " ".join(f"{lease:x}" for lease in command.leases[:3])
            more = "…" if len(command.leases) > 3 else ""
            return f"{type(command).__name__.lower()} {leases}{more}"
        case Compact():
            return f"compact to revision {command.revision}"
        case Advance(by):
            return f"skip {by} revisions after a restore"
        case Raise():
            return f"raise the revision to {command.revision}"
        case SetBounds(bounds):
            return (
                f"keep {bounds.revisions} revisions, {format_ms(bounds.age_ms)}, "
                f"{bounds.history_bytes} bytes of history; {bounds.max_bytes} bytes in all"
                + "".join(f"; {most} operations in a branch" for most in bounds.recorded[4:])
            )


def _transaction(command: Txn) -> str:
    parts = [f"txn if {len(command.compares)} hold" if command.compares else "txn"]
    parts.append("then " + (_operations(command.then) or "nothing"))
    if command.otherwise:
        parts.append("else " + _operations(command.otherwise))
    return " ".join(parts)


def _operations(operations: Sequence[Operation]) -> str:
    text = "; ".join(_operation(operation) for operation in operations[:3])
    more = len(operations) - 3
    return f"{text}; and {more} more" if more > 0 else text


def _operation(operation: Operation) -> str:
    match operation:
        case Put():
            return f"put {show(operation.key)}={show(operation.value)}"
        case Set():
            value = "(kept)" if operation.value is None else show(operation.value)
            lease = f" with lease {operation.lease:x}" if operation.lease else ""
            return f"put {show(operation.key)}={value}{lease}"
        case Take():
            return f"take {_range(operation.start, operation.end)}"
        case Txn():
            return f"({_transaction(operation)})"
        case Delete():
            return f"delete {show(operation.key)}"
        case Get():
            return f"get {show(operation.key)}"
        case DeleteRange() | DeleteAll():
            return f"delete {_range(operation.start, operation.end)}"
        case Range():
            return f"range {_range(operation.start, operation.end)}"


def _range(start: bytes, end: bytes | None) -> str:
    if end is None:
        return show(start)
    return f"[{show(start)}, {show(end) if end else 'end'})"


def show(data: bytes) -> str:
    """Return bytes as text if possible, cut to fit into a line."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return _bytes(data)
    if escape_controls(text) != text:
        return _bytes(data)
    if len(text) > VALUE_CHARACTERS:
        return f"{text[:VALUE_CHARACTERS]}… ({len(data)} bytes)"
    return text or '""'


def _bytes(data: bytes) -> str:
    shown = data[: VALUE_CHARACTERS // 2].hex()
    more = "…" if len(data) > VALUE_CHARACTERS // 2 else ""
    return f"0x{shown}{more} ({len(data)} bytes)"


def _describe_config(body: bytes, names: Names) -> str:
    try:
        configuration = decode_configuration(body)
    except DecodeError as error:
        return f"not a configuration: {error.what}"
    addresses = [f"{m.name} at {m.address}" for m in configuration.members if m.address]
    return ", ".join([describe_configuration(configuration, names), *sorted(addresses)])


def describe_configuration(configuration: Configuration, names: Names) -> str:
    """Return a configuration in words: `voters n1 n2 n3, learners n4`."""
    known = {**names, **{member.member_id: member.name for member in configuration.members}}
    parts = [f"voters {_named(configuration.voters, known)}"]
    if configuration.outgoing:
        parts.append(f"outgoing {_named(configuration.outgoing, known)}")
    if configuration.learners:
        parts.append(f"learners {_named(configuration.learners, known)}")
    if configuration.joining:
        parts.append(f"joining {_named(configuration.joining, known)}")
    return ", ".join(parts)


def _named(ids: Sequence[int], names: Names) -> str:
    return " ".join(sorted(member_label(member_id, names) for member_id in ids))


def member_label(member_id: int, names: Names) -> str:
    """Return the name of a member, or its id if the name is unknown."""
    return names.get(member_id) or f"{member_id:016x}"


def configuration_document(configuration: Configuration, names: Names) -> dict[str, Any]:
    """Return a configuration for programs."""
    known = {**names, **{member.member_id: member.name for member in configuration.members}}

    def labels(ids: Sequence[int]) -> list[str]:
        return sorted(member_label(member_id, known) for member_id in ids)

    return {
        "index": configuration.index,
        "voters": labels(configuration.voters),
        "outgoing": labels(configuration.outgoing),
        "learners": labels(configuration.learners),
        "joining": labels(configuration.joining),
        "addresses": {m.name: m.address for m in configuration.members if m.address},
    }
