"""The replicated table of keys: the leader foresees what it refuses, and copies are alike."""

import msgspec
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from zraft.core.model import Command, EntryType
from zraft.machine.authorized_keys import AddKey, KeyChange, RevokeKey, UseInvitation
from zraft.machine.kv.store import KV
from zraft.machine.levels import encode_level
from zraft.machine.replica import Outcome, Replica
from zraft.protocol.client import Code
from zraft.protocol.entries import EntryCodec, pack

pytestmark = pytest.mark.slow

keys = st.integers(1, 4).map(lambda number: bytes([number]) * 32)
roles = st.sampled_from([b"client", b"join", b"host"])
changes = st.one_of(
    st.builds(AddKey, keys, roles, st.just(b""), st.sampled_from([0, 1500]), st.integers(0, 2)),
    st.builds(RevokeKey, keys),
    st.builds(UseInvitation, keys, keys),
)
steps = st.lists(st.tuples(changes, st.integers(0, 2000)), max_size=30)


def apply(replica: Replica, change: KeyChange, log_time_ms: int) -> Outcome:
    command = Command(msgspec.msgpack.encode(change), EntryType.ACCESS)
    payload = EntryCodec().encode(command, term=1, log_time_ms=log_time_ms)
    return replica.apply(replica.applied.index + 1, payload)


# The host's key expires at 1,500 ms, and counts as revoked from the sweep at 2,000 ms on.
EXPIRING_HOST = [
    (AddKey(b"h" * 32, b"client", b"", 1500, 0), 0),
    (AddKey(b"i" * 32, b"join", b"", 0, 0), 1000),
    *[(UseInvitation(b"i" * 32, b"h" * 32), 500)] * 2,
]


@given(steps, st.integers(0, 30))
@example(EXPIRING_HOST, 0)
def test_the_leader_predicts_every_refusal_and_a_restored_copy_goes_on_alike(
    entries: list[tuple[KeyChange, int]], restored_after: int
) -> None:
    """So nobody is told that a key was let in which the log refused."""
    replica, copy, log_time_ms = Replica(KV()), Replica(KV()), 0
    raised = Command(encode_level(3), EntryType.LEVEL)
    for one in (replica, copy):
        one.apply(1, EntryCodec().encode(raised, term=1, log_time_ms=0))
    for number, (change, later_ms) in enumerate(entries):
        if number == restored_after:
            restored = Replica(KV())
            restored.restore(copy.applied, list(copy.snapshot()))
            copy = restored
        log_time_ms += later_ms
        foreseen = replica.key_refusal(change, log_time_ms)
        outcome = apply(replica, change, log_time_ms)
        assert outcome.result == (foreseen.encode() or pack([]))
        assert (outcome.code is Code.OK) == (not foreseen)
        assert apply(copy, change, log_time_ms) == outcome
        assert copy.digest() == replica.digest()
        assert list(copy.keys) == list(replica.keys)
        for key, grant in replica.keys:
            assert not replica.keys.is_revoked(key)
            assert len(grant.used_by) <= grant.uses
