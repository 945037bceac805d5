"""Which progress renews the default timeout of a command, and which does not."""

from functools import partial
from types import SimpleNamespace

import msgspec
import pytest

from tests.unit.cluster.health.test_conditions import view
from zraft import clock
from zraft.cluster.backup import snapshots
from zraft.cluster.connect.view import ClusterView
from zraft.errors import Unavailable
from zraft.protocol.node import PeerStatus, Preparation
from zraft.protocol.supervisor import NodeRow
from zraft.transport.deadlines import Deadline, IdleTimeout, ProgressMeter


def status(**fields):
    return msgspec.structs.replace(view("n1", "n1", 2), **{"commit": 0, "applied": 0, **fields})


def loading(pid, mark):
    return NodeRow(
        name="n1", desired="up", state="starting", pid=pid, progress="x", progress_mark=mark
    )


def scanning(mark):
    return status(preparation=Preparation("scanning its tables", mark))


def sending(offset):
    return status(peers=[PeerStatus("n2", True, snapshot_offset=offset)])


def lasts(monkeypatch, timeout_ms, seen_at, steps=100):
    """Return whether a wait is still on after this many steps of 100 ms."""
    step = 0
    monkeypatch.setattr(clock, "now_ms", lambda: step * 100)
    deadline = Deadline(timeout_ms)
    rows = {}
    meter = ProgressMeter(deadline, lambda: rows)
    while step < steps and not deadline.over:
        step += 1
        seen = seen_at(step)
        if isinstance(seen, NodeRow):
            rows["n1"], seen = seen, None
        meter.observe({"n1": seen})
    return not deadline.over


ADVANCES = {
    "load": lambda step: loading(7, step),
    "replay": lambda step: status(commit=1000, applied=step),
    "a leader's backlog": lambda step: status(commit=1000, applied=step, staleness_ms=0),
    "a leader that misses every other sample": lambda step: (
        None if step // 3 % 2 else status(commit=1000, applied=step, staleness_ms=0)
    ),
    "catching up with writes": lambda step: status(
        role="follower", commit=step * 100, applied=step * 101 - 100, staleness_ms=5_000
    ),
    "snapshot": lambda step: status(snapshot_taking=True, counters={"snapshot.slices": step}),
    "transfer": sending,
    "scan": scanning,
    "a second scan for a transfer that broke off": lambda step: (
        sending(step) if 50 <= step < 60 else scanning(step % 60)
    ),
    "jobs that are each seen once": lambda step: status(preparation=Preparation(f"{step // 3}")),
}
GOES_NOWHERE = {
    "stuck load": lambda _: loading(7, 1),
    "hung scan": lambda step: scanning(min(step, 20)),
    "hung transfer": lambda step: sending(min(step, 20)),
    "one scan after another": lambda step: scanning(step % 8),
    "scans and transfers that fail": lambda step: (sending if step // 6 % 2 else scanning)(
        step % 6
    ),
    "crash loop": lambda step: loading(step // 8, step),
    "clients write": lambda step: status(commit=step * 10 + 3, applied=step * 10),
    "one snapshot after another": lambda step: status(
        snapshot_taking=True, snapshot_index=step // 8, counters={"snapshot.slices": step}
    ),
}


@pytest.mark.parametrize("work", ADVANCES)
def test_work_that_advances_renews_only_an_idle_timeout(monkeypatch, work):
    assert lasts(monkeypatch, IdleTimeout(1000), ADVANCES[work])
    assert not lasts(monkeypatch, 1000, ADVANCES[work])


@pytest.mark.parametrize("activity", GOES_NOWHERE)
def test_activity_without_an_end_renews_nothing(monkeypatch, activity):
    assert not lasts(monkeypatch, IdleTimeout(1000), GOES_NOWHERE[activity])


@pytest.mark.parametrize("lag_at", [lambda step: int(step > 5), lambda step: 20 - step])
def test_the_brief_lag_of_a_healthy_node_does_not_delay_a_timeout(monkeypatch, lag_at):
    def seen_at(step):
        applied = step * 100 - lag_at(step)
        return status(role="follower", commit=step * 100, applied=applied, staleness_ms=50)

    assert not lasts(monkeypatch, IdleTimeout(1000), seen_at, steps=10)


@pytest.mark.parametrize(("wanted", "waits_ms"), [(2, 11_000), (1, 1_500)])
def test_snapshot_take_waits_while_snapshots_up_to_its_own_advance(monkeypatch, wanted, waits_ms):
    """Snapshot 1 ends after half a second, but cannot be read. Snapshot 2 stalls after ten."""
    pauses = []

    def statuses(**_):
        now_ms = sum(pauses)
        index, counters = int(now_ms > 500), {"snapshot.slices": min(now_ms, 10_000)}
        return {"n1": status(snapshot_taking=True, snapshot_index=index, counters=counters)}

    monkeypatch.setattr(clock, "now_ms", lambda: sum(pauses))
    monkeypatch.setattr(clock, "pause", pauses.append)
    monkeypatch.setattr("zraft.cluster.connect.view.rows_without_supervisor", lambda *_: {})
    monkeypatch.setattr(snapshots, "snapshots_of", lambda *_: [])
    file = SimpleNamespace(member=lambda _: None)
    cluster = SimpleNamespace(statuses=statuses, table=dict, reload=dict, file=file, directory=None)
    cluster.watch = partial(ClusterView.watch, cluster)
    request = snapshots._Request("n1", status().incarnation, wanted)
    with pytest.raises(Unavailable, match="did not finish its snapshot"):
        snapshots._wait(cluster, request, Deadline(IdleTimeout(1000)), lambda _: None)
    assert sum(pauses) == pytest.approx(waits_ms, abs=200)
