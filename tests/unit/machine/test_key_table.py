"""Keys of clients, operators and invitations: what the log makes of them."""

import msgspec
import pytest

from zraft.core.model import Command, EntryType
from zraft.errors import DecodeError
from zraft.machine.authorized_keys import (
    MAX_REVOKED,
    AddKey,
    KeyChange,
    KeyGrant,
    KeyTable,
    RevokeKey,
    UseInvitation,
)
from zraft.machine.kv.store import KV
from zraft.machine.levels import encode_level
from zraft.machine.replica import Replica
from zraft.machine.sections import ACCESS, MACHINE, SESSIONS
from zraft.protocol.client import Code
from zraft.protocol.entries import EntryCodec

LAPTOP, INVITATION, HOST, OTHER_HOST = (bytes([letter]) * 32 for letter in b"lihj")


def after(*changes: KeyChange, ms: int = 1000) -> KeyTable:
    """Return a table after these changes, a second apart from the first, none of them refused."""
    table = KeyTable()
    for number, change in enumerate(changes):
        result = table.apply(ms + 1000 * number, msgspec.msgpack.encode(change))
        assert result.code is Code.OK, result
    return table


def invitation(uses: int = 0, lasts_ms: int = 0) -> AddKey:
    return AddKey(INVITATION, b"join", b"", lasts_ms, uses)


def test_a_key_is_let_in_until_it_is_revoked() -> None:
    """Then it is remembered, so that nodes can refuse it for good."""
    add = AddKey(LAPTOP, b"client", b"laptop", 0, 0)
    table = after(add)
    assert table.find(LAPTOP) == KeyGrant(b"client", b"laptop", 0, 0)
    assert not table.is_revoked(LAPTOP)
    table = after(add, RevokeKey(LAPTOP))
    assert table.find(LAPTOP) is None
    assert table.is_revoked(LAPTOP)


def test_a_change_may_be_said_twice() -> None:
    """Whoever did not get the answer asks again."""
    add = AddKey(LAPTOP, b"client", b"laptop", 5_000, 0)
    assert after(add).digest == after(add, add).digest
    once, twice = after(add, RevokeKey(LAPTOP)), after(add, RevokeKey(LAPTOP), RevokeKey(LAPTOP))
    assert once.digest == twice.digest


def test_a_host_that_joins_again_is_counted_once() -> None:
    """It was interrupted, and repeats its command."""
    use = UseInvitation(INVITATION, HOST)
    table = after(invitation(uses=1), use, use)
    grant = table.find(INVITATION)
    assert grant is not None
    assert grant.used_by == (HOST,)
    assert table.refusal(UseInvitation(INVITATION, OTHER_HOST), 0)
    assert not table.refusal(use, 0)


def test_a_key_ends_by_log_time() -> None:
    """To the millisecond when it is used; then it counts as revoked."""
    table = after(invitation(lasts_ms=3_600_000))
    use = UseInvitation(INVITATION, HOST)
    assert table.has_expiries
    assert not table.refusal(use, 3_600_999)
    assert table.refusal(use, 3_601_000)
    table.sweep(3_600_999)
    assert table.find(INVITATION) is not None
    table.sweep(3_601_000)
    assert table.find(INVITATION) is None
    assert table.is_revoked(INVITATION)
    assert not table.has_expiries


@pytest.mark.parametrize("lasts_ms", [1 << 43, (1 << 64) - 1])
def test_an_end_that_no_snapshot_could_hold_is_refused(lasts_ms: int) -> None:
    """As a result: what raises when it is applied ends every node, at each start."""
    add = msgspec.msgpack.encode(AddKey(LAPTOP, b"client", b"", lasts_ms, 0))
    assert KeyTable().apply(1 << 40, add).code is Code.INVALID


def test_of_too_many_revoked_keys_the_oldest_are_forgotten() -> None:
    """An unknown key is refused as well."""
    table = after(*[RevokeKey(b"%032d" % number) for number in range(MAX_REVOKED + 1)])
    assert not table.is_revoked(b"%032d" % 0)
    assert table.is_revoked(b"%032d" % 1)


@pytest.mark.parametrize("level", [2, 3])
def test_a_snapshot_has_the_keys_from_level_3_on(level: int) -> None:
    """What is restored has the same digest and goes on in the same way."""
    replica, copy, codec = Replica(KV()), Replica(KV()), EntryCodec()
    changes = invitation(uses=2, lasts_ms=9_000), UseInvitation(INVITATION, HOST), RevokeKey(LAPTOP)
    entries = [Command(encode_level(level), EntryType.LEVEL)]
    entries += [Command(msgspec.msgpack.encode(change), EntryType.ACCESS) for change in changes]
    for index, entry in enumerate(entries, 1):
        replica.apply(index, codec.encode(entry, term=1, log_time_ms=index * 1000))
    sections = list(replica.snapshot())
    names = [SESSIONS, ACCESS, MACHINE] if level == 3 else [SESSIONS, MACHINE]
    assert list(dict.fromkeys(name for name, _ in sections)) == names
    copy.restore(replica.applied, sections)
    assert (copy.digest(), list(copy.keys)) == (replica.digest(), list(replica.keys))
    assert copy.keys.is_revoked(LAPTOP) == (level == 3)
    late = codec.encode(Command(b"", EntryType.BARRIER), term=1, log_time_ms=20_000)
    for one in (replica, copy):
        one.apply(len(entries) + 1, late)
        assert one.keys.find(INVITATION) is None
    assert copy.digest() == replica.digest()


def test_a_snapshot_of_level_3_without_keys_is_refused() -> None:
    """It would let revoked ones in again."""
    replica = Replica(KV())
    raised = Command(encode_level(3), EntryType.LEVEL)
    replica.apply(1, EntryCodec().encode(raised, term=1, log_time_ms=0))
    rest = [section for section in replica.snapshot() if section[0] != ACCESS]
    with pytest.raises(DecodeError, match="keys"):
        Replica(KV()).restore(replica.applied, rest)
