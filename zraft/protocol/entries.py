"""The encoding of log entries and configurations, on the wire and on disk.

    entry           [type, term, log_time_ms, session, sequence, ack_below, body, user, stamp_ms,
                     given_up]
    configuration   [voters, outgoing, learners, joining, [[member_id, name, address, key], …]]

An entry leaves out the zeros at its end, after the body.
The rules for arrays and for untrusted bytes are those of `zraft.protocol.wire`.
"""

from collections.abc import Callable, Sequence
from operator import attrgetter, itemgetter
from typing import Annotated, Any, NamedTuple, get_type_hints

import msgpack
import msgspec
from msgspec.structs import astuple

from zraft.core.model import MAX_MEMBERS, Command, Configuration, Entries, EntryType, MemberInfo
from zraft.core.records import new_record
from zraft.errors import DecodeError
from zraft.protocol.client import Natural

MAX_FRAME_BYTES = 4 << 20
MAX_ENTRIES = 65536  # in one frame
MAX_U64 = (1 << 64) - 1


pack = msgspec.msgpack.Encoder().encode
"""Encode one MessagePack value, byte for byte as other MessagePack encoders do."""


def unpack(data: bytes) -> Any:
    """Decode a MessagePack value that has no typed decoder; DecodeError if it is malformed."""
    try:
        return msgpack.unpackb(
            data,
            raw=False,
            use_list=True,
            strict_map_key=True,
            max_ext_len=0,
            max_map_len=0,
            max_str_len=256,
            max_array_len=min(MAX_ENTRIES, len(data)),  # bounds the memory of nested arrays
            max_bin_len=MAX_FRAME_BYTES,
        )
    except (
        ValueError,
        TypeError,
        msgpack.exceptions.UnpackException,
        RecursionError,
    ) as error:
        raise DecodeError("not a MessagePack value", why=type(error).__name__) from None


def naturals(values: list[Any], what: str) -> list[int]:
    """Return `values`; DecodeError unless all are non-negative integers."""
    for value in values:
        if type(value) is not int or value < 0:
            raise DecodeError(f"{what} holds something that is not a natural number")
    return values


def read[T](decode: Callable[[bytes], T], data: bytes, what: str) -> T:
    """Decode untrusted bytes with a typed decoder; DecodeError if they are malformed.

    msgspec allocates nothing for lengths that are only declared, skips unknown fields without
    building objects, and bounds the nesting depth by Python's recursion limit.
    """
    try:
        return decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise DecodeError(f"{what} is malformed", why=str(error)) from None


def fields_of(named: type[tuple[Any, ...]]) -> list[Any]:
    """Return the fields of a NamedTuple in the form that `msgspec.defstruct` takes."""
    hints = get_type_hints(named, include_extras=True)
    defaults: dict[str, Any] = getattr(named, "_field_defaults", {})
    return [
        (name, hint, defaults[name]) if name in defaults else (name, hint)
        for name, hint in hints.items()
    ]


def open_ended(named: type[tuple[Any, ...]]) -> type[msgspec.Struct]:
    """Return a Struct type with the fields of a NamedTuple that ignores extra trailing fields.

    msgspec refuses an array that is longer than a NamedTuple, but not one longer than a Struct.
    """
    return msgspec.defstruct(named.__name__, fields_of(named), array_like=True)


class Entry(NamedTuple):
    """One decoded entry of the log. The fields after `body` are as in `Command`."""

    type: Natural
    term: Natural
    log_time_ms: Natural
    session: Natural
    sequence: Natural
    ack_below: Natural
    body: bytes
    user: Natural = 0
    stamp_ms: Natural = 0
    given_up: Natural = 0


class _EntryView(NamedTuple):
    """An entry that is only checked, so its body is not copied."""

    type: Natural
    term: Natural
    log_time_ms: Natural
    session: Natural
    sequence: Natural
    ack_below: Natural
    body: memoryview
    user: Natural = 0
    stamp_ms: Natural = 0
    given_up: Natural = 0


_CONFIG = int(EntryType.CONFIG)
_USERS = int(EntryType.USERS)
_LEVEL = EntryType.LEVEL
_STOPS_OLD = msgspec.msgpack.Ext(1, b"\0")
"""The eighth field of a LEVEL entry. 0.1.0 cannot decode it, and stops.

Without it, 0.1.0 would skip the entry and continue with a wrong state. Later versions ignore it,
like every extra trailing field.
"""
type_of = itemgetter(1)
"""Return the type of an encoded entry, which is its second byte."""
_TYPE, _TERM = attrgetter("type"), attrgetter("term")
_decode_entry = msgspec.msgpack.Decoder(Entry).decode
_view_entry = msgspec.msgpack.Decoder(_EntryView).decode
_REQUIRED = 7  # fields of an entry
_LongerEntry = msgspec.defstruct(  # `_STOPS_OLD` stands in the place of the user
    "Entry",
    [*fields_of(Entry)[:_REQUIRED], *((name, Any, 0) for name in Entry._fields[_REQUIRED:])],
    array_like=True,
)
_decode_longer_entry = msgspec.msgpack.Decoder(_LongerEntry).decode


class EntryCodec:
    """The core's `EntryCodec`: encodes an entry once, for every disk and every follower."""

    def encode(self, command: Command, *, term: int, log_time_ms: int) -> bytes:
        """Return the payload of an entry."""
        return self.encode_all([command], term=term, log_time_ms=log_time_ms)[0]

    def encode_all(
        self, commands: Sequence[Command], *, term: int, log_time_ms: int
    ) -> list[bytes]:
        """Return the payloads of the entries of one proposal.

        They are copies, because the log keeps them and the encoder leaves up to 50 % of spare room.
        """
        return [
            b"%b" % pack((kind, term, log_time_ms, session, sequence, ack_below, body))
            if command.is_plain and kind is not _LEVEL
            else b"%b"
            % pack((kind, term, log_time_ms, session, sequence, ack_below, body, *_rest(command)))
            for command in commands
            for body, kind, session, sequence, ack_below in [command]
        ]

    def log_time_ms(self, payload: bytes) -> int:
        """Return the log time of a payload."""
        return decode_entry(payload).log_time_ms

    def configurations(self, payloads: Sequence[bytes]) -> list[tuple[int, Configuration]]:
        """Return position and configuration of each CONFIG entry; see the core's `EntryCodec`.

        An entry is an array of 7 to 15 fields, so its type, a small integer, is its second byte.
        """
        if _CONFIG not in map(type_of, payloads):
            return []
        return [
            (position, decode_configuration(decode_entry(payload).body))
            for position, payload in enumerate(payloads)
            if payload[1] == _CONFIG
        ]

    def encode_configuration(self, configuration: Configuration) -> bytes:
        """Return the body of a CONFIG entry."""
        return encode_configuration(configuration)


def _rest(command: Command) -> tuple[object, ...]:
    """Return the fields that follow an entry's body."""
    user = _STOPS_OLD if command.type is _LEVEL else command.user
    if command.given_up:
        return user, command.stamp_ms, command.given_up
    if command.stamp_ms:
        return user, command.stamp_ms
    return (user,) if user else ()


def user_changes(payloads: Sequence[bytes]) -> list[tuple[int, bytes]]:
    """Return the position and payload of each USERS entry."""
    if _USERS not in map(type_of, payloads):
        return []
    return [(at, payload) for at, payload in enumerate(payloads) if type_of(payload) == _USERS]


def decode_entry(payload: bytes) -> Entry:
    """Return the entry in `payload`; DecodeError when it is not one."""
    try:
        return _decode_entry(payload)
    except msgspec.MsgspecError, RecursionError:  # extra fields, or malformed
        fields = astuple(read(_decode_longer_entry, payload, "an entry"))
    rest = (value if type(value) is int else 0 for value in fields[_REQUIRED:])
    return Entry(*fields[:_REQUIRED], *rest)


def decode_each(payloads: Sequence[bytes]) -> list[Entry]:
    """Return the entry in each payload; DecodeError if one is not an entry."""
    try:
        return [*map(_decode_entry, payloads)]
    except msgspec.MsgspecError, RecursionError:  # extra fields, or malformed
        return [*map(decode_entry, payloads)]


def decode_entries(first_index: int, payloads: list[bytes], limit_term: int) -> Entries:
    """Validate and decode payloads. Terms must not decrease or exceed `limit_term`.

    Configurations are validated too, because the core reads them as soon as they are appended.
    """
    if not payloads:
        return new_record(Entries, (first_index, [], payloads))
    entries: Sequence[_EntryView | Entry]
    try:
        entries = [*map(_view_entry, payloads)]
    except msgspec.MsgspecError, RecursionError:  # extra fields, or malformed
        entries = [*map(decode_entry, payloads)]
    terms = [*map(_TERM, entries)]
    if terms != sorted(terms) or terms[0] == 0 or terms[-1] > limit_term:
        raise DecodeError("entry terms decrease, or exceed the sender's term")
    if _CONFIG in map(_TYPE, entries):
        for entry in entries:
            if entry.type == _CONFIG:
                decode_configuration(bytes(entry.body))
    return new_record(Entries, (first_index, terms, payloads))


_MemberIds = Annotated[tuple[Natural, ...], msgspec.Meta(max_length=MAX_MEMBERS)]


class _Member(msgspec.Struct, array_like=True):
    member_id: Natural
    name: bytes
    address: bytes
    key: bytes = b""


class _Configuration(msgspec.Struct, array_like=True):
    voters: _MemberIds
    outgoing: _MemberIds
    learners: _MemberIds
    joining: _MemberIds
    members: Annotated[list[_Member], msgspec.Meta(max_length=MAX_MEMBERS)]


_decode_configuration = msgspec.msgpack.Decoder(_Configuration).decode


def encode_configuration(configuration: Configuration) -> bytes:
    """Return `[voters, outgoing, learners, joining, [[member_id, name, address, key], …]]`.

    A member without a key has three fields, as all had before level 3.
    """
    return pack(
        (
            configuration.voters,
            configuration.outgoing,
            configuration.learners,
            configuration.joining,
            [
                (m.member_id, m.name.encode(), m.address.encode(), *([m.key] if m.key else ()))
                for m in configuration.members
            ],
        )
    )


def decode_configuration(body: bytes) -> Configuration:
    """Return the configuration in the body of a CONFIG entry, its `index` 0.

    Raises:
        DecodeError: it is malformed, or breaks a rule of `Configuration`.
    """
    found = read(_decode_configuration, body, "a configuration")
    for ids in (found.voters, found.outgoing, found.learners, found.joining):
        if ids != tuple(sorted({*ids})) or 0 in ids:
            raise DecodeError("member ids are not sorted, or not unique")
    voters, learners = {*found.voters}, {*found.learners}
    if not voters or voters & learners or not {*found.joining} <= learners:
        raise DecodeError("a configuration is inconsistent")
    try:
        members = tuple(
            MemberInfo(member.member_id, member.name.decode(), member.address.decode(), member.key)
            for member in found.members
        )
    except UnicodeDecodeError:
        raise DecodeError("a member's name is not UTF-8") from None
    return Configuration(found.voters, 0, found.outgoing, found.learners, found.joining, members)
