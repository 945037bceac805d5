"""Steady, light load: the next append carries the commit index and the heartbeat."""

import pytest

from tests.unit.core.test_thrift import Timed
from zraft.core.thrift import MAX_DEFER_MS, STREAM_PAUSE_MS, STREAM_PROPOSALS

GAP_MS = 33


def in_stream(**options):
    cluster = Timed(**options)
    cluster.write(STREAM_PROPOSALS, gap_ms=GAP_MS)
    cluster.appends()
    return cluster


def test_a_write_costs_one_append_for_each_peer_and_a_heartbeat_announces_the_last():
    cluster = in_stream()
    cluster.write(10, gap_ms=GAP_MS)
    assert [len(append.entries.terms) for append in cluster.appends()] == [1] * 20
    assert (cluster.lag(3), cluster.is_current(3)) == (0, False)
    cluster.wait(MAX_DEFER_MS)
    assert cluster.is_current(3)


def test_the_first_writes_and_one_after_a_pause_are_announced_at_once():
    cluster = in_stream()
    for gap_ms in [STREAM_PAUSE_MS] + [GAP_MS] * (STREAM_PROPOSALS - 2):
        cluster.write(gap_ms=gap_ms)
        assert cluster.is_current(3)


@pytest.mark.parametrize("settings", [{"thrifty": False}, {"heartbeat_ms": MAX_DEFER_MS + 1}])
def test_there_is_no_stream_without_thrift_or_with_rare_heartbeats(settings):
    assert in_stream(**settings).is_current(3)


def test_a_follower_with_clients_learns_each_commit_at_once():
    cluster = in_stream()
    cluster.raft(2).on_client(cluster.now_ms)
    cluster.write(gap_ms=GAP_MS)
    assert (cluster.is_current(2), cluster.is_current(3)) == (True, False)


def test_a_leader_can_end_it_for_a_reply_that_waits_for_the_followers():
    cluster = in_stream()
    cluster.raft(1).end_stream()
    cluster.settle()
    assert cluster.is_current(3)


def test_it_can_be_kept_from_beginning_again_for_a_while():
    cluster = in_stream()
    cluster.raft(1).end_stream(until_ms=cluster.now_ms + 20 * GAP_MS)
    cluster.write(19, gap_ms=GAP_MS)
    assert cluster.is_current(3)
    cluster.write(gap_ms=GAP_MS)
    assert not cluster.is_current(3)


def test_a_lease_does_not_lapse():
    cluster = in_stream(lease=True)
    for _ in range(20):
        cluster.write(gap_ms=GAP_MS)
        assert cluster.raft(1).lease_left_ms(cluster.now_ms) > 0


def test_a_peer_that_is_sent_no_entries_still_gets_heartbeats_and_catches_up():
    cluster = in_stream()
    cluster.paused = {3}
    cluster.raft(1).on_peer_down(3, 1, now_ms=cluster.now_ms)
    cluster.write(3, gap_ms=GAP_MS)
    cluster.paused = set()
    cluster.write(3, gap_ms=GAP_MS)
    assert (cluster.leader(), cluster.lag(3)) == (1, 0)
