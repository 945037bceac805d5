"""A follower's reads across its restart, under one leader and in one term."""

from random import Random

from zraft.core.messages import AppendEntries, ReadIndexResponse
from zraft.core.model import Configuration, Entries, HardState, Recovered, Settings
from zraft.core.raft import Raft
from zraft.protocol.entries import EntryCodec

NOTHING = Entries(1, [], [])


def drain(raft):
    """Carry out every Ready; return the reads that they confirm."""
    reads = []
    while (ready := raft.ready()) is not None:
        reads += ready.reads
        raft.advance(ready)
    return reads


def follower_that_reads(incarnation):
    """Start member 1 under leader 2, and ask for a read index; return it and the read's id."""
    recovered = Recovered(HardState(1), Configuration((1, 2, 3)), NOTHING)
    parts = {"settings": Settings(), "codec": EntryCodec(), "random": Random(1)}
    raft = Raft(1, recovered, now_ms=0, incarnation=incarnation, **parts)
    raft.step(AppendEntries(2, 1, 1, 0, 0, 0, 0, NOTHING), now_ms=0)
    read_id = raft.read(now_ms=0)
    drain(raft)
    return raft, read_id


def test_a_late_answer_to_the_process_before_confirms_no_read():
    """Its index is from before the read began, so the read would miss acknowledged writes."""
    _, old_id = follower_that_reads(incarnation=1)
    raft, new_id = follower_that_reads(incarnation=2)
    raft.step(ReadIndexResponse(2, 1, 1, old_id, 82), now_ms=0)
    assert drain(raft) == []
    raft.step(ReadIndexResponse(2, 1, 1, new_id, 102), now_ms=0)
    assert drain(raft) == [(new_id, 102)]
