"""The table of authorized CURVE keys: those of clients, operators and invitations.

It is part of the replicated state from level 3 on. (The keys of the members' hosts are in the
configuration instead.) Only ACCESS entries change it, whose body is one of:

    add      [1, key, role, label, lasts_ms, uses]   0: no expiry; any number of uses
    revoke   [2, key]                                permanent; also works for a host's key
    use      [3, key, host_key]                      a host joins with an invitation

From level 7 on, the role may name a user (`zraft.topology.keys.user_role`).

An invitation is a key with the role `join`. If an interrupted host uses it again, that counts once.
Time is log time, as for sessions: a key expires `lasts_ms` after the entry that added it, and
counts as revoked from then on.

The table keeps revoked keys, because nodes refuse those permanently, while an unknown key may only
be too new for a lagging node. Beyond `MAX_REVOKED`, the oldest are dropped.
"""

from collections.abc import Container, Iterable, Iterator
from typing import Annotated, Final, NamedTuple
from zlib import crc32

import msgspec

from zraft.errors import DecodeError
from zraft.machine.hashing import MASK, MULTIPLIER
from zraft.protocol.client import Code, Natural
from zraft.protocol.entries import pack, read
from zraft.protocol.node import KeyLifetimeMs, KeyUses
from zraft.topology.keys import KEY_BYTES, Role, user_in

MAX_KEYS: Final = 1000
MAX_REVOKED: Final = 1000
MAX_LABEL_BYTES: Final = 64

_ROLES = {role.value.encode(): role for role in Role if role not in {Role.HOST, Role.USER}}
_DONE = pack([])

_Key = Annotated[bytes, msgspec.Meta(min_length=KEY_BYTES, max_length=KEY_BYTES)]
_Label = Annotated[bytes, msgspec.Meta(max_length=MAX_LABEL_BYTES)]


class AddKey(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Authorize a key. `role` and `label` are UTF-8."""

    key: _Key
    role: bytes
    label: _Label
    lasts_ms: KeyLifetimeMs
    uses: KeyUses


class RevokeKey(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Refuse a key from now on."""

    key: _Key


class UseInvitation(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Count a host that joins with an invitation."""

    key: _Key
    host_key: _Key


KeyChange = AddKey | RevokeKey | UseInvitation

_decode_change = msgspec.msgpack.Decoder(KeyChange).decode


def decode_key_change(body: bytes) -> KeyChange:
    """Decode the body of an ACCESS entry; DecodeError."""
    return read(_decode_change, body, "a change of the keys")


class KeyGrant(msgspec.Struct, frozen=True, array_like=True):
    """A key's role and limits. `until_ms` is log time, or 0 for no expiry."""

    role: bytes
    label: bytes
    until_ms: Natural
    uses: KeyUses
    used_by: tuple[_Key, ...] = ()

    def is_over(self, log_time_ms: int) -> bool:
        """Return whether the key has expired."""
        return 0 < self.until_ms <= log_time_ms


class _Frozen(msgspec.Struct, array_like=True):
    """The table in a snapshot."""

    keys: list[tuple[_Key, KeyGrant]]
    revoked: list[_Key]


_thaw = msgspec.msgpack.Decoder(_Frozen).decode


class Result(NamedTuple):
    """The result of an ACCESS entry."""

    code: Code
    body: bytes


class KeyTable:
    """The authorized and the revoked keys.

    The hash of an empty table is 0, so it does not change the digest at levels without a table.
    """

    def __init__(self) -> None:
        """Start without keys."""
        self.digest = 0
        """The table's hash. Other parts of the node also compare it to detect a change."""
        self.has_expiries = False
        """Whether any key has an expiry time."""
        self._keys: dict[bytes, KeyGrant] = {}
        self._revoked: dict[bytes, None] = {}  # in order, the oldest first

    def __iter__(self) -> Iterator[tuple[bytes, KeyGrant]]:
        """Yield the authorized keys, oldest first."""
        return iter(self._keys.items())

    def __len__(self) -> int:
        return len(self._keys)

    def find(self, key: bytes) -> KeyGrant | None:
        """Return a key's role and limits; None if it is unknown or was revoked."""
        return self._keys.get(key)

    @property
    def is_unused(self) -> bool:
        """Whether no key was ever added or revoked."""
        return not self._keys and not self._revoked

    def is_revoked(self, key: bytes) -> bool:
        """Return whether a key was revoked or has expired."""
        return key in self._revoked

    # Changes by applied entries

    def apply(self, log_time_ms: int, body: bytes, users: Container[int] = ()) -> Result:
        """Apply an ACCESS entry; a refusal is a result, and changes nothing."""
        try:
            change = decode_key_change(body)
        except DecodeError:
            return Result(Code.INVALID, b"not a change of the keys that this version knows")
        refusal = self.refusal(change, log_time_ms, users)
        if refusal:
            return Result(Code.INVALID, refusal.encode())
        match change:
            case AddKey(key, role, label, lasts_ms, uses):
                until_ms = log_time_ms + lasts_ms if lasts_ms else 0
                self._keys.setdefault(key, KeyGrant(role, label, until_ms, uses))
            case RevokeKey(key):
                self._revoke(key)
            case UseInvitation(key, host_key):
                grant = self._keys[key]
                if grant.uses and host_key not in grant.used_by:
                    used_by = (*grant.used_by, host_key)
                    self._keys[key] = msgspec.structs.replace(grant, used_by=used_by)
        self._changed()
        return Result(Code.OK, _DONE)

    def refusal(self, change: KeyChange, log_time_ms: int, users: Container[int] = ()) -> str:
        """Return why a change would be refused at this log time, with these users; or empty.

        These texts are replicated: see `zraft.machine.levels` before you change one.
        """
        match change:
            case AddKey(key, role, label):
                if role not in _ROLES and user_in(role.decode(errors="replace")) not in users:
                    return "a key has the role admin, client, reader or join"
                return self._add_refusal(key, role, label, log_time_ms)
            case RevokeKey():
                return ""
            case UseInvitation(key, host_key):
                return self._use_refusal(key, host_key, log_time_ms)

    def _add_refusal(self, key: bytes, role: bytes, label: bytes, log_time_ms: int) -> str:
        known = self._keys.get(key)
        if key in self._revoked or (known is not None and known.is_over(log_time_ms)):
            return "the key was revoked, which is for good"
        if known is not None:
            same = (known.role, known.label) == (role, label)
            return "" if same else "the key has another role or label already"
        if len(self._keys) >= MAX_KEYS:
            return f"there are {MAX_KEYS} keys already"
        return ""

    def _use_refusal(self, key: bytes, host_key: bytes, log_time_ms: int) -> str:
        grant = self._keys.get(key)
        if grant is None or grant.is_over(log_time_ms) or grant.role != Role.JOIN.value.encode():
            return "the invitation is unknown, revoked or over"
        if host_key in self._revoked:
            return "the key of the host was revoked"
        if grant.uses and host_key not in grant.used_by and len(grant.used_by) >= grant.uses:
            return "the invitation was used as often as it may be"
        return ""

    def sweep(self, log_time_ms: int) -> None:
        """Revoke every expired key."""
        expired = [key for key, grant in self if grant.is_over(log_time_ms)]
        for key in expired:
            self._revoke(key)
        if expired:
            self._changed()

    def _revoke(self, key: bytes) -> None:
        self._keys.pop(key, None)
        self._revoked[key] = None
        if len(self._revoked) > MAX_REVOKED:
            del self._revoked[next(iter(self._revoked))]

    def _changed(self) -> None:
        self.digest = crc32(self.freeze()) * MULTIPLIER & MASK
        self.has_expiries = any(grant.until_ms for grant in self._keys.values())

    # Snapshots

    def freeze(self) -> bytes:
        """Return the table as one chunk: `[[[key, grant], …], [revoked, …]]`."""
        return pack((list(self._keys.items()), list(self._revoked)))

    @classmethod
    def thaw(cls, chunks: Iterable[bytes]) -> KeyTable:
        """Return the table from a snapshot; DecodeError if it has none."""
        found: _Frozen = read(_thaw, next(iter(chunks), b""), "the keys in a snapshot")
        table = cls()
        table._keys = dict(found.keys)
        table._revoked = dict.fromkeys(found.revoked)
        if table._keys or table._revoked:
            table._changed()
        return table
