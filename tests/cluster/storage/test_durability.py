"""What was acknowledged survives everything short of a broken disk: kill -9, pauses, all at once.

The schedule of faults comes from a seed, which is printed; the interleaving with the processes does
not. `ZRAFT_TEST_SEED=<seed>` repeats the schedule.
"""

import os
import random
import secrets
import sys
from collections import Counter
from itertools import pairwise

import pytest

from tests.cluster.harness import LiveCluster, elections_won, live_cluster, wait_until
from tests.cluster.writers import Write, Writers, value_of, writers_on
from zraft import Client, clock
from zraft.protocol.node import NodeStatus
from zraft.protocol.supervisor import Action

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

NODES = 5
ACKNOWLEDGED_PER_S = 80
KILLS_PER_S = PAUSES_PER_S = 1 / 3
LEADER_CHANGES_PER_S = 1 / 6


class Faults:
    """Kills and pauses nodes at random for a while; the supervisor undoes each after its time."""

    def __init__(self, live: LiveCluster, rng: random.Random) -> None:
        self.counts: Counter[str] = Counter()
        self._live = live
        self._rng = rng

    def step(self, most: int) -> int:
        """Break something unless `most` nodes are broken; return how long to wait, in ms."""
        broken = self.broken()
        whole = [name for name in self._live.names if name not in broken]
        if len(broken) < most and whole:
            leader = self._live.leader_now()
            wants_leader = leader in whole and self._rng.random() < 0.5
            name = leader if wants_leader and leader is not None else self._rng.choice(whole)
            self._break(name)
        return self._rng.randint(10, 250)

    def _break(self, name: str) -> None:
        action: Action = "kill" if self._rng.random() < 0.5 else "pause"
        for_ms = self._rng.randint(50, 400 if action == "kill" else 1_200)
        (result,) = self._live.cluster.act(action, [name], for_ms=for_ms)
        # Between the look and the deed its state can change: then nothing was done.
        self.counts[action] += result.failure is None and result.changed

    def were_enough(self, duration_s: int) -> bool:
        """Return whether as much has happened as a run of this length promises."""
        leaders = [node for _, node in elections_won(self._live.all_events("election.won"))]
        changes = sum(old != new for old, new in pairwise(leaders))
        sys.stderr.write(f"{dict(self.counts)}, {changes} leader changes\n")
        return (
            self.counts["kill"] >= duration_s * KILLS_PER_S
            and self.counts["pause"] >= duration_s * PAUSES_PER_S
            and changes >= int(duration_s * LEADER_CHANGES_PER_S)
            and self._committed() >= 1.5 * duration_s * ACKNOWLEDGED_PER_S  # some stay unknown
        )

    def _committed(self) -> int:
        statuses = self._live.cluster.statuses(timeout_ms=300).values()
        return max((status.commit for status in statuses if status is not None), default=0)

    def broken(self) -> list[str]:
        """Return the nodes that do not run at the moment."""
        rows = self._live.cluster.table()
        return [name for name, row in rows.items() if row.state != "running"]

    def wait_for_all(self) -> None:
        """Wait until the supervisor has undone everything."""
        try:
            wait_until("every node runs", lambda: not self.broken() or None, timeout_ms=20_000)
        except AssertionError:
            sys.stderr.write(f"{self._live.cluster.table()}\n")
            raise

    def rage(self, writers: Writers, *, most: int, duration_ms: int) -> None:
        """Break nodes, at most so many at a time, for so long."""
        end_ms = clock.now_ms() + duration_ms
        while clock.now_ms() < end_ms:
            writers.watch(self.step(most))


@pytest.mark.parametrize("duration_s", [8, pytest.param(60, marks=pytest.mark.thorough)])
def test_no_acknowledged_write_is_lost(duration_s: int) -> None:
    """Kills, pauses and the death of all five at once lose nothing that was acknowledged."""
    seed = int(os.environ.get("ZRAFT_TEST_SEED") or secrets.randbits(32))
    sys.stderr.write(f"seed of the faults: {seed}\n")
    with live_cluster(NODES) as live, writers_on(live) as writers:
        faults = Faults(live, random.Random(seed))
        faults.rage(writers, most=NODES // 2, duration_ms=750 * duration_s)
        faults.rage(writers, most=NODES, duration_ms=250 * duration_s)
        while not faults.were_enough(duration_s):  # a busy machine needs longer
            faults.rage(writers, most=NODES // 2, duration_ms=1000)
        faults.wait_for_all()
        live.leader()
        writers.watch(500)
        for result in live.cluster.act("kill", live.names):
            assert result.failure is None, result.failure
        history = writers.stop()
        live.bring_up()
        statuses = live.converged(timeout_ms=60_000)
        check_states(statuses)
        check_writes(live, history)
        check_ends(live)
        outcomes = Counter(write.outcome for write in history)
        assert outcomes["ok"] >= duration_s * ACKNOWLEDGED_PER_S, outcomes


def check_states(statuses: dict[str, NodeStatus]) -> None:
    """All nodes applied the same entries and hold the same state."""
    assert len({status.applied for status in statuses.values()}) == 1
    hashes = {name: status.state_hash for name, status in statuses.items()}
    assert None not in hashes.values()
    assert len(set(hashes.values())) == 1, hashes


def check_writes(live: LiveCluster, history: list[Write]) -> None:
    """What was acknowledged is there, what failed is not; what is unknown may be either."""
    with Client(live.cluster.name, environ=live.environ) as client:
        there = {item.key.decode(): item.value.decode("latin-1") for item in client.kv.scan()}
    lost = [w.key for w in history if w.outcome == "ok" and there.get(w.key) != value_of(w.key)]
    assert lost == [], f"{len(lost)} acknowledged writes are lost"
    undead = [w.key for w in history if w.outcome == "failed" and w.key in there]
    assert undead == [], f"{len(undead)} writes failed for certain, and are there"
    assert set(there) <= {w.key for w in history}, "keys that nobody wrote"


def check_ends(live: LiveCluster) -> None:
    """Every process that ended was killed on purpose: none aborted, none crashed."""
    exits = live.events("supervisor", "process.exited")
    odd = [e["msg"] for e in exits if e["signal"] != "SIGKILL" or not e["expected"]]
    assert odd == []
    rows = live.cluster.table().values()
    assert [row.last_exit for row in rows if row.last_exit and not row.last_exit.expected] == []
