"""Faults and waits while a follower lags because its leader is thrifty."""

from itertools import count

import pytest

from tests.cluster.harness import STEADY, live_cluster, wait_until
from tests.cluster.storage.test_durability import check_writes
from tests.cluster.writers import writers_on
from zraft import Client
from zraft.cluster.connect.view import NotYet
from zraft.cluster.health.conditions import unmet
from zraft.core.thrift import STREAM_PROPOSALS
from zraft.protocol.node import Accepted, TransferLeadership
from zraft.transport.deadlines import Deadline

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

# On a busy machine, writes do not follow each other within 5 ms. So thrift runs in slow motion.
SETTINGS = {"timing": {**STEADY["timing"], "heartbeat_ms": 300}}
SLOW_THRIFT = """
import sys
if "zraft.node" in sys.orig_argv:
    from zraft.core import thrift
    for name in ("GAP_MS", "MAX_GAP_MS", "LATE_MS", "MAX_DEFER_MS", "RECOUNT_MS"):
        setattr(thrift, name, 40 * getattr(thrift, name))
"""
LONG_STREAMS = """
import sys
if "zraft.node" in sys.orig_argv:
    from zraft.core import thrift
    thrift.MAX_DEFER_MS = thrift.STREAM_PAUSE_MS = 60_000
"""


class Burst:
    """One client that increments a counter in a session, so every write counts exactly once."""

    def __init__(self, live, client):
        self._live, self._session, self._expected = live, client.session(), count(1)

    def write(self, times):
        for _ in range(times):
            assert self._session.kv.incr("n").value == next(self._expected)

    def roles(self):
        """Wait until a follower lacks several acknowledged writes; return leader, prompt, held."""

        def look():
            leader = self._live.leader_now()
            if leader is None:
                return None
            status = self._live.status(leader)
            held, prompt = sorted(status.peers, key=lambda peer: peer.next_index)
            is_held = held.state == "replicate" and held.next_index < status.commit
            return (leader, prompt.name, held.name) if is_held else None

        return wait_until("a follower is held", look, timeout_ms=30_000)


def test_no_write_is_lost_to_a_pause_a_transfer_or_a_kill_while_a_follower_lags(tmp_path):
    (tmp_path / "sitecustomize.py").write_text(SLOW_THRIFT)
    with (
        live_cluster(3, settings=SETTINGS, environ={"PYTHONPATH": str(tmp_path)}) as live,
        Client(live.cluster.name, environ=live.environ, timeout=30) as client,
        writers_on(live) as writers,
    ):
        burst = Burst(live, client)
        _, prompt, _ = burst.roles()
        live.cluster.act("pause", [prompt])
        burst.write(50)
        live.cluster.act("resume", [prompt])

        leader, _, held = burst.roles()
        assert isinstance(live.cluster.ask(leader, TransferLeadership(to=held)), Accepted)
        burst.write(50)
        wait_until(f"{held} leads", lambda: live.leader_now() == held or None, timeout_ms=10_000)

        leader, _, _ = burst.roles()
        live.cluster.act("kill", [leader])
        burst.write(50)
        history = writers.stop()
        live.bring_up()
        assert len({status.state_hash for status in live.converged().values()}) == 1
        client.once().kv.delete("n")
        check_writes(live, history)


def test_the_nodes_converge_between_two_writes_of_a_stream(tmp_path):
    (tmp_path / "sitecustomize.py").write_text(LONG_STREAMS)
    settings = {"timing": {**STEADY["timing"], "heartbeat_ms": 500}}
    with (
        live_cluster(3, settings=settings, environ={"PYTHONPATH": str(tmp_path)}) as live,
        Client(live.cluster.name, environ=live.environ, timeout=30) as client,
    ):

        def converge_or_write(statuses):
            why = unmet(f"index>={2 * STREAM_PROPOSALS}", statuses) or unmet("converged", statuses)
            if not why:
                return statuses
            client.kv.put("k", "v")
            return NotYet(why)

        statuses = live.cluster.watch(converge_or_write, Deadline(20_000), "they did not converge")
        assert len({status.state_hash for status in statuses.values()}) == 1
