"""Descriptions of log entries, as `node inspect` prints them in its COMMAND column.

Commands of the built-in store and of replicated objects are spelled out. Others appear as their
length and first bytes. An entry that does not decode is shown as such, because people look at the
log when something is wrong.
"""

from collections.abc import Mapping
from typing import NamedTuple

from msgspec import Struct

from zraft.core.model import Configuration, EntryType
from zraft.errors import DecodeError
from zraft.inputs.units import format_ms
from zraft.machine.authorized_keys import AddKey, RevokeKey, UseInvitation, decode_key_change
from zraft.machine.base import CommandError
from zraft.machine.holds import decode_hold_change
from zraft.machine.kv.commands import decode_command
from zraft.machine.kv.describe import show, show_bytes, text_of
from zraft.machine.levels import decode_class_version, decode_level
from zraft.machine.objects.calls import describe_call
from zraft.machine.rights.messages import decode_change
from zraft.machine.session_ops import SessionOp, decode_op
from zraft.protocol.entries import Entry, decode_configuration, decode_entry

KEY_DIGITS = 8
Names = Mapping[int, str]
"""Member id → name."""
_BODIES: dict[int, str] = {
    EntryType.CONFIG: "a configuration",
    EntryType.SESSION: "a session entry",
    EntryType.LEVEL: "a level",
    EntryType.ACCESS: "a change of the keys",
    EntryType.HOLD: "a hold",
}


class NamedConfiguration(Struct, frozen=True):
    """A configuration with names, or with ids where the names are unknown."""

    index: int
    voters: list[str]
    outgoing: list[str]
    learners: list[str]
    joining: list[str]
    addresses: dict[str, str]

    @classmethod
    def of(cls, one: Configuration, names: Names) -> NamedConfiguration:
        """Name the members of a configuration."""
        known = {**names, **{member.member_id: member.name for member in one.members}}
        voters, outgoing, learners, joining = (
            sorted(known.get(member_id) or f"{member_id:016x}" for member_id in ids)
            for ids in (one.voters, one.outgoing, one.learners, one.joining)
        )
        addresses = {member.name: member.address for member in one.members if member.address}
        return cls(one.index, voters, outgoing, learners, joining, addresses)

    @property
    def text(self) -> str:
        """It in words: `voters n1 n2 n3, learners n4`."""
        others = {"outgoing": self.outgoing, "learners": self.learners, "joining": self.joining}
        parts = [f"{kind} {' '.join(names)}" for kind, names in others.items() if names]
        return ", ".join([f"voters {' '.join(self.voters)}", *parts])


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
    try:
        text = _describe_body(entry, names)
    except DecodeError as error:
        text = f"not {_BODIES[entry.type]}: {error.what}"
    if entry.type == EntryType.SESSION:
        return EntryDescription(kind, text, entry)
    if entry.user:
        text = f"{text} (user {entry.user})"
    if entry.session:
        text = f"{text} (session {entry.session:x} seq {entry.sequence})".strip()
    return EntryDescription(kind, text, entry)


def _describe_body(entry: Entry, names: Names) -> str:
    match entry.type:
        case EntryType.COMMAND:
            return describe_command(entry.body)
        case EntryType.CONFIG:
            members = NamedConfiguration.of(decode_configuration(entry.body), names)
            addresses = sorted(f"{name} at {at}" for name, at in members.addresses.items())
            return ", ".join([members.text, *addresses])
        case EntryType.SESSION:
            return _describe_session(entry)
        case EntryType.LEVEL:
            return _describe_level(entry.body)
        case EntryType.ACCESS:
            return _describe_access(entry.body)
        case EntryType.USERS:
            return _describe_users(entry.body)
        case EntryType.HOLD:
            is_held = decode_hold_change(entry.body).is_held
            return "holds the commands for a deploy" if is_held else "releases the commands"
        case _:
            return ""


def _describe_level(body: bytes) -> str:
    number, version = decode_level(body)
    of_class = decode_class_version(body)
    if of_class is not None:
        name = of_class.name if of_class.name.isidentifier() else "the class"
        return f"from here on version {of_class.number} of {name}, at level {number}"
    return f"from here on level {number} (zraft {version} or newer)"


def _describe_access(body: bytes) -> str:
    """Describe a change of the access keys. A key is abbreviated to its first digits."""
    change = decode_key_change(body)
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
    op, numbers = decode_op(entry.body)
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
        return describe_call(body) or show_bytes(body)
    return text_of(command)
