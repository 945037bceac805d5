"""The timers of members that take no entries, on real servers with a fake network and clock."""

import pytest

from tests.support.server_bench import ServerBench
from zraft.core.messages import AppendEntries, InstallSnapshot
from zraft.core.model import Settings
from zraft.machine.kv.commands import encode_put
from zraft.node.admin.stuck import MAX_STEP_MS, SAMPLE_MS, StuckTimers
from zraft.node.server.ports import Limits, SnapshotLimits


class Cluster(ServerBench):
    """Three nodes with a leader, whose timers are sampled as a node's loop does it."""

    def __init__(self, limits=None, **settings):
        super().__init__(3, limits, settings=Settings(**settings))
        self.timers = {me: StuckTimers(server, 0) for me, server in self.servers.items()}
        self.worst_ms = 0
        self.run(1000)

    def run(self, duration_ms, *, writing=False):
        for _ in range(duration_ms // SAMPLE_MS):
            self.run_for(SAMPLE_MS)
            for _ in range(20 * writing):  # a burst, of which the last write is still under way
                self.settle()
                self.put()
                self.servers[self.leader()].flush(now_ms=self.now_ms)
            for me, timers in self.timers.items():
                timers.maybe_sample(self.now_ms)
                self.worst_ms = max(
                    self.worst_ms, *self.stuck(me, me), *map(timers.peer_ms, self.ids)
                )

    def put(self, size=1):
        self.request(self.leader(), encode_put(b"k", bytes(size)))

    def stuck(self, me, leader=None):
        """Return the node's own timer, and its leader's for it."""
        return self.timers[me].own_ms, self.timers[leader or self.leader()].peer_ms(me)

    def starve(self, me):
        """Let only heartbeats reach a node; return how to end that."""
        server = self.servers[me]
        deliver = server.on_message

        def filtered(message, *, now_ms):
            is_large = isinstance(message, AppendEntries) and message.entries.payloads
            if not (is_large or isinstance(message, InstallSnapshot)):
                deliver(message, now_ms=now_ms)

        server.on_message = filtered
        return lambda: setattr(server, "on_message", deliver)


def about(duration_ms):
    return pytest.approx(duration_ms, abs=2 * SAMPLE_MS)


@pytest.mark.slow
def test_one_missing_entry_counts_from_the_write_until_it_arrives():
    cluster = Cluster()
    victim = cluster.follower()
    heal = cluster.starve(victim)
    cluster.run(20_000)
    assert cluster.worst_ms == 0, "an idle cluster lacks nothing"
    cluster.put()
    cluster.run(12_000)
    assert cluster.stuck(victim) == (about(12_000), about(12_000))
    assert {cluster.stuck(me) for me in cluster.ids if me != victim} == {(0, 0)}
    heal()
    cluster.run(500)
    assert cluster.stuck(victim) == (0, 0)


def test_a_follower_that_slowly_receives_an_entry_is_not_stuck():
    cluster = Cluster()
    leader, victim = cluster.leader(), cluster.follower()
    cluster.starve(victim)
    cluster.put()
    for _ in range(12):
        cluster.servers[victim].raft.on_flow(leader, now_ms=cluster.now_ms)
        cluster.servers[leader].raft.on_flow(victim, now_ms=cluster.now_ms)
        cluster.run(SAMPLE_MS)
    assert cluster.worst_ms == 0


def test_only_the_leader_knows_that_a_majority_is_stuck():
    cluster = Cluster()
    followers = [me for me in cluster.ids if me != cluster.leader()]
    for me in followers:
        cluster.starve(me)
    cluster.put()
    cluster.run(5000)
    assert [cluster.stuck(me) for me in followers] == [(0, about(5000))] * 2


@pytest.mark.slow
def test_steady_load_on_a_thrifty_leader_counts_nothing():
    cluster = Cluster(thrifty=True)
    cluster.run(3000, writing=True)
    leadership = cluster.servers[cluster.leader()].raft.state.leadership
    assert any(progress.is_deferred for progress in leadership.progress.values())
    assert cluster.worst_ms == 0


def test_a_member_that_was_down_is_not_stuck_when_it_returns():
    cluster = Cluster()
    victim = cluster.follower()
    cluster.down.add(victim)
    cluster.put()
    cluster.run(20_000)
    assert cluster.stuck(victim) == (0, about(0))


@pytest.mark.slow
def test_time_without_a_leader_does_not_count_and_a_new_leader_starts_over():
    cluster = Cluster()
    first, victim = cluster.leader(), cluster.follower()
    cluster.starve(victim)
    cluster.put()
    cluster.run(3000)
    cluster.cut |= set(cluster.ids)
    cluster.run(20_000)
    cluster.cut = set(cluster.ids) - {first, victim}  # so the same node leads a new term
    cluster.run(1000)
    own_ms, seen_ms = cluster.stuck(victim, first)
    assert cluster.leader() == first
    assert 2500 <= own_ms <= 4500
    assert seen_ms <= 1000


@pytest.mark.slow
def test_a_pause_of_the_process_counts_for_one_step_at_most():
    cluster = Cluster(election_min_ms=400, election_max_ms=500)
    victim = cluster.follower()
    cluster.starve(victim)
    cluster.put()
    cluster.run(1000)
    cluster.run_for(20_000)
    cluster.run(SAMPLE_MS)
    assert cluster.stuck(victim) == (about(1000 + MAX_STEP_MS),) * 2


@pytest.mark.parametrize("flows", [True, False])
def test_bytes_of_a_snapshot_are_progress(flows):
    slowly = SnapshotLimits(chunk_bytes=4096, max_bytes_per_s=32_768)
    cluster = Cluster(Limits(snapshots=slowly), trailing_entries=0, held_bytes=0, trailing_bytes=0)
    leader, victim = cluster.servers[cluster.leader()], cluster.follower()
    cluster.down.add(victim)
    cluster.put(300_000)
    cluster.run(500)
    leader.snapshots.begin()
    cluster.run(1000)
    if not flows:
        cluster.starve(victim)
    cluster.down.clear()
    cluster.run(5000)
    assert cluster.servers[victim].raft.last_id.index < leader.raft.last_id.index
    assert cluster.stuck(victim) == ((0, 0) if flows else (about(5000), about(5000)))
