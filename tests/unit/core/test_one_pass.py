"""A node's core, without the thorough checks of tests: one pass and one check for each Ready."""

import random

import pytest

from zraft.core import outbox
from zraft.core.messages import AppendEntries, AppendEntriesResponse, RequestVoteResponse
from zraft.core.model import Command, Configuration, Entries, HardState, Recovered, Settings
from zraft.core.raft import Raft
from zraft.protocol.entries import EntryCodec


def flush(raft):
    count = 0
    while (ready := raft.ready()) is not None:
        raft.advance(ready)
        raft.on_applied(raft.state.handed_index)
        count += 1
    return count


@pytest.fixture
def leader():
    recovered = Recovered(HardState(), Configuration((1, 2, 3)), Entries(1, [], []))
    parts = {"settings": Settings(), "codec": EntryCodec(), "random": random.Random(1)}
    raft = Raft(1, recovered, now_ms=0, **parts)
    raft.campaign(now_ms=0)
    flush(raft)
    raft.step(RequestVoteResponse(2, 1, 1, False, 1, True), now_ms=0)
    flush(raft)
    acknowledge(raft, 1)
    flush(raft)
    return raft


def acknowledge(raft, index):
    raft.step(AppendEntriesResponse(2, 1, 1, True, index, 0, 0, 0), now_ms=0)


def test_a_write_takes_one_pass_for_each_of_its_two_readys(leader, monkeypatch):
    passes, take = [], outbox.take
    monkeypatch.setattr(outbox, "take", lambda st: passes.append(st) or take(st))
    leader.propose([Command(b"x")], now_ms=0)
    assert flush(leader) == 1
    acknowledge(leader, 2)
    assert flush(leader) == 1
    assert (len(passes), leader.state.applied_index) == (2, 2)


def test_a_broken_index_stops_the_node_before_a_ready_is_handed_out(leader):
    leader.propose([Command(b"x")], now_ms=0)
    leader.state.log.persisted_index = 3
    with pytest.raises(AssertionError):
        leader.ready()


def test_a_changed_vote_stops_the_node_before_a_ready_is_handed_out(leader):
    leader.step(AppendEntries(2, 1, 2, 1, 1, 1, 0, Entries(2, [], [])), now_ms=0)
    leader.state.voted_for = 2
    flush(leader)
    leader.step(AppendEntries(2, 1, 2, 1, 1, 1, 0, Entries(2, [], [])), now_ms=0)
    leader.state.voted_for = 3
    with pytest.raises(AssertionError, match="a second vote"):
        leader.ready()


def test_work_that_a_skipped_pass_would_have_found_is_reported(leader):
    leader.check_idle()
    leader.state.leadership.heartbeat_due = True
    assert leader.ready() is None
    with pytest.raises(AssertionError, match="stranded"):
        leader.check_idle()
