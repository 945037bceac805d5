"""A node with a user's code is ready only once it has settled what it missed."""

from msgspec.structs import replace

from tests.unit.cluster.health.test_conditions import view
from tests.unit.web.test_web import host
from zraft.web import health
from zraft.web.poller import StartGoals


def test_each_process_must_settle_what_was_committed_at_its_start_but_no_more():
    goals = StartGoals()

    def says(**fields):
        sample = host(replace(view("n1", "n2", 1), **{"build": "b", **fields}))
        return health.ready(sample._replace(unsettled=goals.unsettled(sample.statuses))).says["n1"]

    assert says(told_commit=20, applied=20, settled_index=5) == "is comparing its results"
    assert says(told_commit=30, applied=30, settled_index=20) == "ready"
    assert says(applied=30, settled_index=30, joining=["n1"]) != "ready"
    restarted = {"incarnation": 99, "told_commit": 40, "applied": 30, "settled_index": 30}
    assert says(**restarted) == "is comparing its results"
    assert says(**restarted, build="") == "ready"
