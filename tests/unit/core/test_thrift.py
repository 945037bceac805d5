"""Thrifty replication: what a leader holds back during a burst, and everything that ends that."""

import heapq
from itertools import count
from statistics import median

import pytest

from zraft.core.messages import AppendEntries
from zraft.core.model import ChangeKind, Settings
from zraft.core.thrift import (
    EXPECTED_MS,
    GAP_MS,
    LATE_MS,
    MAX_DEFER_MS,
    MAX_DEFERRED_ENTRIES,
    RECOUNT_MS,
    STREAM_PAUSE_MS,
    STREAM_PROPOSALS,
)
from zraft.testing.rafttest.core_cluster import CoreCluster


class Timed(CoreCluster):
    """Bare cores with thrifty leaders, whose messages take time. Member 1 leads."""

    def __init__(self, members=3, *, delays_ms=None, voters=None, seed=1, **settings):
        settings = Settings(**{"thrifty": True, **settings})
        super().__init__(members, voters=voters, settings=settings, seed=seed)
        self.delays_ms = delays_ms or {}  # of every message from or to a member
        self.paused = set()
        self.sent = []
        self._arrivals, self._order = [], count()
        self.elect(1)

    def settle(self):
        """Do everything that is due now."""
        while True:
            running = [member for member in self.up() if member not in self.paused]
            for member in running:
                if self.raft(member).next_deadline_ms() <= self.now_ms:
                    self.fire(member)
                self.flush(member)
            for message in self.take(lambda _: True):
                self.sent.append(message)
                delay_ms = max(self.delays_ms.get(end, 0) for end in (message.src, message.dst))
                heapq.heappush(self._arrivals, (self.now_ms + delay_ms, next(self._order), message))
            if not self._arrivals or self._arrivals[0][0] > self.now_ms:
                return
            while self._arrivals and self._arrivals[0][0] <= self.now_ms:
                message = heapq.heappop(self._arrivals)[2]
                if message.dst not in self.paused:
                    self.receive(message)

    def wait(self, for_ms):
        for _ in range(for_ms):
            self.now_ms += 1
            self.settle()

    def write(self, times=1, *, gap_ms=1, bodies=("x",)):
        """Write like one client, which waits for each commit; return how long the last took."""
        for _ in range(times):
            self.wait(gap_ms)
            leader, began_ms = self.leader(), self.now_ms
            index = self.propose(leader, *bodies).index
            self.settle()
            while self.raft(leader).commit_index < index:
                assert self.now_ms < began_ms + 1000, "no commit"
                self.wait(1)
        return self.now_ms - began_ms

    def lag(self, member):
        return self.raft(self.leader()).last_id.index - self.raft(member).last_id.index

    def deferred(self):
        peers = self.raft(self.leader()).state.leadership.progress
        return [peer for peer, progress in peers.items() if progress.is_deferred]

    def is_current(self, member):
        return self.raft(member).commit_index == self.raft(self.leader()).last_id.index

    def appends(self):
        sent, self.sent = self.sent, []
        return [message for message in sent if type(message) is AppendEntries]


def in_burst(members=3, *, has_calls=False, **options):
    cluster = Timed(members, **options)
    if has_calls:
        cluster.raft(1).expect_calls(until_ms=cluster.now_ms + 10_000)
    cluster.write(20)
    assert cluster.lag(members) > 0
    return cluster


@pytest.mark.parametrize(("members", "prompt"), [(2, 1), (3, 1), (4, 2), (5, 2)])
def test_a_write_in_a_burst_costs_one_append_for_each_peer_of_a_quorum(members, prompt):
    cluster = Timed(members)
    cluster.write(10)
    cluster.appends()
    cluster.write(10)
    assert len(cluster.appends()) == 10 * prompt


@pytest.mark.parametrize(("thrifty", "gap_ms"), [(False, 1), (True, GAP_MS + 1)])
def test_without_thrift_or_burst_every_node_gets_every_write_and_commit_at_once(thrifty, gap_ms):
    cluster = Timed(thrifty=thrifty)
    cluster.wait(STREAM_PAUSE_MS)
    for _ in range(STREAM_PROPOSALS - 1 if thrifty else 30):
        cluster.write(gap_ms=gap_ms)
        assert cluster.is_current(2)
        assert cluster.is_current(3)


def test_occasional_writes_that_overlap_on_slow_links_are_no_burst():
    cluster = Timed(delays_ms={1: 25})
    for _ in range(30):
        cluster.propose(1, "x")
        cluster.settle()
        cluster.wait(20)
        assert cluster.deferred() == []


def test_after_a_burst_everyone_is_caught_up_and_the_next_write_goes_to_all():
    cluster = in_burst()
    cluster.wait(GAP_MS + 1)
    assert cluster.is_current(2)
    assert cluster.is_current(3)
    cluster.write()
    assert cluster.is_current(3)


def test_an_announced_proposal_prolongs_a_burst_once():
    cluster = in_burst()
    cluster.raft(1).expect_proposal(now_ms=cluster.now_ms)
    cluster.wait(EXPECTED_MS)
    assert cluster.deferred() == [3]
    cluster.wait(1)
    assert cluster.is_current(3)


@pytest.mark.parametrize(("entries", "gap_ms"), [(2, 5), (12, 12), (100, 25)])
def test_a_larger_commit_allows_a_longer_gap_up_to_a_limit(entries, gap_ms):
    cluster = Timed(election_min_ms=2000, election_max_ms=4000, heartbeat_ms=1000)
    cluster.write(8, gap_ms=gap_ms, bodies="x" * entries)
    cluster.wait(gap_ms)
    assert cluster.deferred() == [3]
    cluster.wait(1)
    assert cluster.is_current(3)
    for _ in range(20):
        cluster.write(gap_ms=gap_ms + 1, bodies="x" * entries)
        assert cluster.is_current(3)


def test_a_small_write_does_not_shorten_the_gap_that_a_large_commit_allows():
    cluster = in_burst()
    cluster.write(bodies="x" * 20)
    cluster.write()
    cluster.wait(15)
    assert cluster.deferred() == [3]


@pytest.mark.slow
def test_a_held_follower_is_fed_in_time_however_rare_heartbeats_are():
    cluster = in_burst(election_min_ms=2000, election_max_ms=4000, heartbeat_ms=1000)
    lags = []
    for _ in range(200):
        cluster.write()
        lags.append(cluster.lag(2) + cluster.lag(3))
    assert MAX_DEFER_MS - 5 <= max(lags) <= MAX_DEFER_MS


def test_a_held_follower_lacks_a_limited_number_of_entries():
    cluster = in_burst()
    for _ in range(8):
        cluster.write(bodies=["x"] * 100, gap_ms=0)
        assert cluster.lag(2) + cluster.lag(3) < MAX_DEFERRED_ENTRIES


def test_large_entries_are_not_held():
    cluster = in_burst(max_batch_bytes=1000)
    cluster.write(bodies=["x" * 1000])
    assert cluster.lag(2) == cluster.lag(3) == 0


@pytest.mark.parametrize("has_calls", [False, True])
def test_a_paused_prompt_follower_delays_one_write_briefly(has_calls):
    cluster = in_burst(has_calls=has_calls)
    cluster.paused.add(2)
    assert cluster.write() == LATE_MS
    assert [cluster.write() for _ in range(100)] == [0] * 100


@pytest.mark.parametrize(("delay_ms", "heartbeat_ms"), [(30, 50), (5, 10)])
def test_a_paused_follower_does_not_stay_prompt_because_heartbeats_come_before_it_is_late(
    delay_ms, heartbeat_ms
):
    cluster = Timed(delays_ms={2: delay_ms, 3: delay_ms}, heartbeat_ms=heartbeat_ms)
    cluster.raft(1).expect_calls(until_ms=cluster.now_ms + 10_000)
    cluster.write(10)
    assert cluster.deferred() == [3]
    cluster.paused.add(2)
    assert [cluster.write() for _ in range(8)][1:] == [2 * delay_ms] * 7


@pytest.mark.parametrize("has_calls", [False, True])
def test_a_dead_prompt_follower_delays_no_write(has_calls):
    cluster = in_burst(has_calls=has_calls)
    cluster.crash(2)
    cluster.peer_down(1, 2)
    assert [cluster.write() for _ in range(3)] == [0] * 3


@pytest.mark.parametrize(("has_calls", "deferred"), [(False, 2), (True, 3)])
def test_a_follower_with_a_batch_to_apply_does_not_become_the_one_whose_votes_count(
    has_calls, deferred
):
    cluster = in_burst(has_calls=has_calls)
    cluster.delays_ms[2] = 1
    for _ in range(MAX_DEFER_MS):
        cluster.write()
    cluster.write()
    assert cluster.deferred() == [deferred]


def test_distant_followers_are_not_taken_for_late():
    cluster = Timed(delays_ms={2: 8, 3: 9})
    cluster.write(10)
    cluster.appends()
    assert {cluster.write() for _ in range(30)} == {16}
    assert sum(message.dst == 3 for message in cluster.appends()) <= 15


@pytest.mark.slow
def test_the_leader_leaves_a_prompt_follower_that_has_become_slower():
    cluster = in_burst()
    cluster.delays_ms[2] = 1
    cluster.write(RECOUNT_MS // 3 + 20)  # each takes 3 ms
    assert cluster.deferred() == [2]


@pytest.mark.slow
def test_in_a_long_burst_all_followers_compete_again_for_several_commits():
    cluster = in_burst()
    holds = ""
    for _ in range(RECOUNT_MS // GAP_MS + 20):
        cluster.write(gap_ms=GAP_MS)
        holds += "h" if cluster.deferred() else "-"
    assert holds.count("-") == cluster.settings.burst_commits
    assert "h" + "-" * cluster.settings.burst_commits + "h" in holds


@pytest.mark.slow
@pytest.mark.parametrize("follower", [2, 3])
def test_a_follower_that_reads_gets_everything_at_once_for_a_while(follower):
    cluster = in_burst()
    cluster.read(follower)
    cluster.settle()
    assert cluster.members[follower].reads[-1].index == len(cluster.members[follower].applied)
    for _ in range(cluster.settings.election_max_ms - 1):
        cluster.write()
        assert cluster.is_current(follower)
    cluster.write(MAX_DEFER_MS)
    assert not cluster.is_current(follower)


def test_a_follower_with_other_clients_says_so_in_its_responses():
    cluster = Timed()
    for _ in range(100):
        cluster.raft(3).on_client(cluster.now_ms)
        cluster.write()
        assert cluster.is_current(3)


def test_the_prompt_follower_confirms_a_read_of_the_leader_and_its_lease():
    cluster = in_burst(lease=True)
    read_id = cluster.read(1)
    cluster.settle()
    assert cluster.members[1].reads[-1].read_id == read_id
    assert cluster.lag(3) > 0
    for _ in range(100):
        cluster.write(gap_ms=GAP_MS)
        assert cluster.lease_read(1) is not None


def test_a_read_does_not_wait_long_for_a_paused_prompt_follower():
    cluster = in_burst()
    cluster.paused.add(2)
    read_id = cluster.read(1)
    cluster.wait(GAP_MS + 1)
    assert cluster.members[1].reads[-1].read_id == read_id


@pytest.mark.parametrize(("target", "successor"), [(3, 3), (2, 2), (0, 2)])
def test_a_transfer_waits_for_nothing_that_is_held(target, successor):
    """Without a target, as in a graceful stop, the prompt follower takes over."""
    cluster = in_burst()
    assert cluster.transfer(1, target) is None
    cluster.settle()
    assert cluster.leaders() == [successor]
    assert all(map(cluster.is_current, (1, 2, 3)))


def test_a_learner_is_never_held_and_is_promoted_in_a_burst():
    cluster = Timed(4, voters=(1, 2, 3))
    cluster.write(20)
    cluster.change(1, (ChangeKind.ADD_LEARNER, 4))
    cluster.write(20)
    assert (cluster.deferred(), cluster.lag(4)) == ([3], 0)
    cluster.change(1, (ChangeKind.PROMOTE, 4))
    cluster.settle()
    for member in (1, 2, 3, 4):
        assert cluster.is_current(member)
        assert cluster.raft(member).configuration.electorate == (1, 2, 3, 4)


@pytest.mark.parametrize("removed", [1, 2, 3])
def test_a_removal_in_a_burst_waits_for_nothing_that_is_held(removed):
    cluster = in_burst()
    cluster.change(1, (ChangeKind.REMOVE, removed))
    cluster.settle()
    assert cluster.raft(removed).is_removed
    assert cluster.write() == 0


def test_compaction_keeps_what_was_held_back():
    cluster = in_burst(trailing_entries=0, trailing_bytes=0, held_bytes=0)
    cluster.take_snapshot(1)
    cluster.wait(GAP_MS + 1)
    assert cluster.is_current(3)
    assert cluster.raft(3).snapshot is None


def test_probing_a_dead_follower_after_a_compaction_leaves_no_work_behind():
    """That probe starts while a Ready is built, and no second pass follows."""
    cluster = in_burst(trailing_entries=0, trailing_bytes=0, held_bytes=0)
    cluster.crash(3)
    cluster.peer_down(1, 3)
    cluster.write(5)
    cluster.take_snapshot(1)
    assert cluster.handle_ready(1).notices[-1].reason == "compacted"
    cluster.raft(1).check_idle()


def failover_ms(members, seed, *, thrifty):
    """Kill the leader in a burst; return how long it takes until all its writes are applied."""
    cluster = Timed(members, seed=seed, thrifty=thrifty)
    for _ in range(seed % (members - 1)):  # the ranks of the survivors rotate with the term
        cluster.transfer(1, 2)
        cluster.settle()
        cluster.transfer(2, 3)
        cluster.settle()
        cluster.transfer(3, 1)
        cluster.settle()
    cluster.write(20)
    assert (cluster.lag(members) > 0) is thrifty
    cluster.delays_ms = dict.fromkeys(cluster.members, 1)
    written, began_ms = cluster.members[1].applied, cluster.now_ms
    cluster.crash(1)
    for survivor in cluster.up():
        cluster.peer_down(survivor, 1)
    while not (cluster.leaders() and cluster.raft(cluster.leader()).can_serve_reads):
        assert cluster.now_ms < began_ms + 1000, "no leader"
        cluster.wait(1)
    assert cluster.members[cluster.leader()].applied[: len(written)] == written
    return cluster.now_ms - began_ms


@pytest.mark.slow
@pytest.mark.parametrize("members", [3, 5])
def test_a_lagging_survivor_costs_a_failover_little_and_no_write(members):
    """It cannot win, so its rank is lost; and it needs one more round trip before a commit."""
    plain = [failover_ms(members, seed, thrifty=False) for seed in range(12)]
    thrifty = [failover_ms(members, seed, thrifty=True) for seed in range(12)]
    assert median(thrifty) <= median(plain) + 7
    assert max(thrifty) < 30
