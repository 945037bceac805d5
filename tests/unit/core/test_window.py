"""Applied entries leave memory, and come back from the disk whatever happens in between."""

import pytest

from zraft.core.log import RaftLog
from zraft.core.messages import AppendEntries, InstallSnapshot
from zraft.core.model import NOBODY, ChangeKind, Entries, Settings
from zraft.testing.rafttest.core_cluster import CoreCluster

SETTINGS = Settings(window_bytes=0, trailing_entries=0, trailing_bytes=0, held_bytes=0)


def lagging(settings=SETTINGS):
    """Return a cluster in which 3 lacks the entries 2 to 6."""
    cluster = CoreCluster(3, settings=settings)
    cluster.elect(1)
    cluster.cut([3])
    cluster.propose(1, *"abcde")
    cluster.stabilise()
    cluster.heal()
    return cluster


def fetching(settings=SETTINGS):
    """Return that cluster once its leader has asked for the entries, and the fetch."""
    cluster = lagging(settings)
    cluster.beat(1)
    while cluster.flush(1) or cluster.flush(2) or cluster.flush(3) or cluster.deliver():
        pass
    ((fetch, _),) = cluster.members[1].fetched
    return cluster, fetch


def answer(cluster, member):
    """Answer a member's fetches; return the appends with entries that it sends then."""
    cluster.flush(member)
    before = len(cluster.in_flight)
    cluster.answer_fetches(member)
    cluster.flush(member)
    return [m for m in cluster.in_flight[before:] if type(m) is AppendEntries and m.entries.terms]


def check_catches_up(cluster):
    cluster.run(1000)
    applied = cluster.members[cluster.leader()].applied
    assert len(applied) >= 6
    assert [member.applied for member in cluster.members.values()] == [applied] * 3


def test_without_a_window_nothing_is_released():
    assert lagging(Settings()).raft(1).state.log.released_index == 0


@pytest.mark.parametrize(("entries", "released_index"), [(0, 5), (2, 4), (3, 3)])
def test_the_newest_applied_entries_stay(entries, released_index):
    size_bytes = len(lagging().members[1].applied[-1])
    cluster = lagging(SETTINGS._replace(window_bytes=entries * size_bytes))
    assert cluster.raft(1).state.log.released_index == released_index


@pytest.mark.slow
def test_a_large_window_moves_in_steps():
    """Each step copies the list of payloads, which takes as long as a good part of a write."""
    log = RaftLog(Entries(1, [1] * 30_000, [bytes(50)] * 30_000))
    starts = set()
    for applied_index in range(29_000, 30_000):
        log.release(applied_index, 1_000_000)
        starts.add(log.released_index)
        assert 1_000_000 <= log.size_bytes(log.released_index + 1, applied_index) <= 1_001_000
    steps = len(starts)
    assert steps <= 51


def test_entries_that_are_not_applied_stay():
    cluster = lagging()
    cluster.members[2].applies = False
    cluster.propose(1, *"fgh")
    cluster.stabilise()
    cluster.raft(2).release_applied()
    assert (cluster.raft(2).commit_index, cluster.raft(2).state.log.released_index) == (9, 5)


def test_a_follower_gets_released_entries_and_then_the_others():
    cluster, fetch = fetching()
    assert fetch == (3, 1, 2, 5)
    sent = [(m.entries.first_index, m.entries.last_index) for m in answer(cluster, 1)]
    assert sent == [(2, 5), (6, 6)]
    check_catches_up(cluster)


def test_fetches_keep_to_the_size_of_a_batch_and_to_what_may_be_in_flight():
    cluster, fetch = fetching(SETTINGS._replace(max_batch_bytes=1, max_inflight_messages=2))
    assert fetch == (3, 1, 2, 2)
    assert [len(answer(cluster, 1)) for _ in range(3)] == [1, 1, 0]
    check_catches_up(cluster)


def test_nothing_is_read_for_a_peer_that_is_down():
    cluster = lagging()
    cluster.crash(3)
    cluster.peer_down(1, 3)
    for _ in range(3):
        assert not any(ready.fetches for ready in cluster.flush(1))
        cluster.beat(1)


def test_an_answer_of_an_earlier_term_does_not_end_a_newer_fetch():
    cluster, older = fetching()
    cluster.raft(1).step_down(now_ms=cluster.now_ms)
    fetched, cluster.members[1].fetched = cluster.members[1].fetched, []
    cluster.now_ms += 1000
    cluster.campaign(1)
    while cluster.flush(1) or cluster.flush(2) or cluster.flush(3) or cluster.deliver():
        pass
    ((newer, entries),) = cluster.members[1].fetched
    assert (newer.peer, newer.first_index) == (older.peer, older.first_index)
    cluster.members[1].fetched = fetched
    assert answer(cluster, 1) == []
    assert cluster.raft(1).wants_entries(newer)
    cluster.members[1].fetched = [(newer, entries)]
    check_catches_up(cluster)


@pytest.mark.parametrize(
    "event",
    [
        lambda cluster: cluster.raft(1).step_down(now_ms=cluster.now_ms),
        lambda cluster: cluster.take_snapshot(1),
        lambda cluster: cluster.peer_down(1, 3),
    ],
    ids=["step down", "compaction", "peer down"],
)
def test_an_outdated_answer_is_not_sent(event):
    cluster, _ = fetching()
    event(cluster)
    assert answer(cluster, 1) == []
    check_catches_up(cluster)


def test_a_removed_peer_is_still_served():
    cluster, _ = fetching()
    cluster.change(1, (ChangeKind.REMOVE, 3))
    cluster.run(200)
    assert cluster.raft(3).is_removed


def test_released_entries_are_cut_before_the_disk_deletes_them(monkeypatch):
    monkeypatch.setattr("zraft.core.snapshots.TRIM_ENTRIES", 1)
    cluster, fetch = fetching()
    cluster.take_snapshot(1)
    assert not cluster.raft(1).wants_entries(fetch)


@pytest.mark.parametrize("column", ["terms", "payloads"])
def test_other_entries_than_the_log_had_stop_the_node(column):
    cluster, fetch = fetching()
    entries = cluster.members[1].disk.read(2, 5)
    getattr(entries, column)[1] *= 2
    with pytest.raises(AssertionError, match="other entries"):
        cluster.raft(1).on_fetched(fetch, entries, now_ms=cluster.now_ms)


@pytest.mark.parametrize("has_snapshot", [False, True])
def test_an_unreadable_entry_is_cut_with_the_first_snapshot_that_covers_it(has_snapshot):
    cluster, _ = fetching(Settings(window_bytes=0))
    if has_snapshot:
        cluster.take_snapshot(1)
    cluster.members[1].fetched = []
    assert cluster.raft(1).on_unreadable(2, now_ms=cluster.now_ms) == (3 if has_snapshot else 1)
    if not has_snapshot:
        cluster.take_snapshot(1)
    assert cluster.raft(1).first_index == 3
    check_catches_up(cluster)
    assert cluster.raft(3).snapshot.index == 6


def test_a_start_applies_released_entries_and_knows_their_configurations():
    cluster = lagging()
    cluster.change(1, (ChangeKind.DEMOTE, 3))
    cluster.stabilise()
    cluster.propose(1, "f")
    cluster.stabilise()
    cluster.crash(2)
    cluster.restart(2)
    raft = cluster.raft(2)
    assert raft.configuration == cluster.raft(1).configuration
    assert 0 < raft.configuration.index <= raft.state.log.released_index
    check_catches_up(cluster)


def test_released_entries_that_were_never_committed_are_overwritten():
    cluster = lagging()
    cluster.cut([1])
    cluster.propose(1, *"xyz")
    cluster.flush(1)
    cluster.crash(1)
    cluster.restart(1)
    assert cluster.raft(1).state.log.released_index == 8
    cluster.elect(2)
    cluster.heal()
    check_catches_up(cluster)
    assert cluster.terms(1) == [1] * 6 + [2]


@pytest.mark.parametrize("is_answered", [False, True])
def test_a_received_snapshot_ends_the_fetch_of_entries_to_apply(is_answered):
    cluster = lagging()
    cluster.crash(2)
    cluster.restart(2)
    cluster.beat(1)
    cluster.flush(1)
    cluster.deliver()
    cluster.flush(2)
    ((fetch, entries),), cluster.members[2].fetched = cluster.members[2].fetched, []
    assert fetch.peer == NOBODY
    cluster.cut([2])
    cluster.propose(1, *"fg")
    cluster.run(100)
    meta = cluster.take_snapshot(1)
    cluster.heal()
    cluster.receive(InstallSnapshot(1, 2, 1, *meta.last_id, 1, 0, 0, 0, b"8"))
    raft = cluster.raft(2)
    raft.advance(raft.ready())
    if is_answered:
        raft.on_fetched(fetch, entries, now_ms=cluster.now_ms)
    cluster.members[2].disk.snapshot = cluster.snapshots[meta.last_id]
    raft.on_snapshot_received(meta, now_ms=cluster.now_ms)
    assert not raft.wants_entries(fetch)
    assert raft.state.fetched is None
    check_catches_up(cluster)
