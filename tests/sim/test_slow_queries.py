"""Worlds whose queries take time: they take turns, and stay linearizable through failovers."""

import pytest

from tests.support.sim_worlds import MS, make_plan, make_world, reach, run
from zraft.node.server.reads.read_index import ReadQueue
from zraft.node.server.requests.tickets import DONE
from zraft.node.server.user_code import query_queue
from zraft.node.server.user_code.query_queue import QueryQueue
from zraft.testing.sim.features import TILL
from zraft.testing.sim.marks import RARE_WITH_SLOW_QUERIES, WITH_SLOW_QUERIES
from zraft.testing.sim.trace import Violation

pytestmark = pytest.mark.slow

TILLS = {"edits": True, "machine": TILL, "clients": 0, "query_us": 40 * MS, "think_us": 5 * MS}


def test_a_world_with_failovers_holds_and_reaches_each_situation():
    def draw(seed):
        faults = ("kill", 1.0), ("transfer", 2.0)
        return make_plan(seed=seed, faults=faults, aims_at_leader=1.0, **TILLS)

    reach(WITH_SLOW_QUERIES | RARE_WITH_SLOW_QUERIES, draw, time_s=2.0)


BUGS = {
    "in one turn": (QueryQueue, "must_wait", lambda *_: False),
    "after its deadline": (query_queue, "_is_awaited", lambda ticket, _: ticket.state is not DONE),
}


def run_calm_world(**more):
    changes = {"scatter": 2.0, "timeout_ms": 150, "latency_us": 15 * MS, **more}
    run(make_world(**TILLS | changes), 2000)


def test_a_calm_world_holds():
    run_calm_world()


@pytest.mark.parametrize("complaint", BUGS)
def test_a_planted_bug_is_found(monkeypatch, complaint):
    monkeypatch.setattr(*BUGS[complaint])
    with pytest.raises(Violation, match=complaint):
        run_calm_world(seed=2)  # a query outlives its deadline in about two of three worlds


def test_a_query_without_a_read_index_is_found(monkeypatch):
    # Only a follower that has lost an append lags behind a reply, and a short query sees that.
    lagging = {"query_us": MS, "drop": 0.1, "seed": 1}
    run_calm_world(**lagging)
    monkeypatch.setattr(
        ReadQueue, "_begin", lambda self, tickets, _: self._deferred.extend(tickets)
    )
    with pytest.raises(Violation, match="a linearizable query sees"):
        run_calm_world(**lagging)
