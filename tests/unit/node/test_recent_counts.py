"""A node reports what has happened lately, and forgets the rest."""

from zraft.node.admin.status import WINDOWS_MS, RecentCounts
from zraft.transport.distances import PeerLatencies


def test_each_count_lasts_for_its_window():
    recent, counters = RecentCounts(0), dict.fromkeys(WINDOWS_MS, 4)
    seen = {s: recent.update(counters, s * 1000) for s in range(1, 1000)}
    assert [seen[s]["storage.slow_syncs"] for s in (1, 60, 61)] == [4, 4, 0]
    assert [seen[s]["leader.changes"] for s in (61, 900, 901)] == [4, 4, 0]


def test_what_no_sample_can_date_is_not_recent():
    assert not any(RecentCounts(0).update(dict.fromkeys(WINDOWS_MS, 4), 10**7).values())


def test_a_clock_that_was_set_shows_at_the_next_sample_even_if_that_is_slower():
    latencies = PeerLatencies(0)
    latencies.on_answer(1, asked_us=0, now_us=100, wall_us=50, peer_us=0)
    latencies.on_answer(1, asked_us=0, now_us=200, wall_us=100, peer_us=2_000_000)
    assert latencies.to(1).ahead_us == 2_000_000
