"""How long a restart waits for a node that has lost a file, and what its refusal advises."""

from types import SimpleNamespace

import pytest

from tests.support.statuses import answer
from zraft.cluster.restart import lost_files
from zraft.errors import ForeignDataError
from zraft.machine.snapshot_checks import LOSES_STATE, MAY_LACK_STATE

NAMES = ["n1", "n2", "n3"]
SEGMENT = {"lost_file": "/n1/wal/1.wal", "counters": {"storage.segments": 2}}


@pytest.mark.parametrize(
    ("loss", "running", "advice"),
    [
        (SEGMENT | {"snapshot_failure": "disk full"}, 3, "remove that cause"),
        ({"lost_file": "/n1/mark", "snapshot_failure": "disk full"}, 3, "node replace n1"),
        (SEGMENT | {"snapshot_failure": LOSES_STATE}, 3, "node replace n1"),
        (SEGMENT | {"snapshot_failure": MAY_LACK_STATE}, 3, "node replace n1"),
        (SEGMENT | {"snapshot_failure": MAY_LACK_STATE}, 2, "start the nodes"),
        (SEGMENT | {"snapshot_taking": True, "settled_index": 8}, 1, "start the nodes"),
    ],
)
def test_the_advice_fits_what_keeps_the_node_from_a_repair(loss, running, advice, monkeypatch):
    statuses = dict.fromkeys(NAMES)
    for name in NAMES[:running]:
        role, more = "leader" if name == "n2" else "follower", loss if name == "n1" else {}
        statuses[name] = answer(name, role=role, leader="n2", applied=9, voters=NAMES, **more)
    cluster = SimpleNamespace(ask_all=lambda *_: statuses, statuses=lambda: statuses)
    cluster.file = SimpleNamespace(member=lambda _name: None)
    monkeypatch.setattr(lost_files, "REPAIR_MS", 0)
    with pytest.raises(ForeignDataError) as refused:
        lost_files.check_files(cluster, NAMES)
    assert advice in "\n".join(refused.value.try_)


def test_a_silent_repair_may_take_a_minute(monkeypatch):
    pauses_ms = []
    clock = SimpleNamespace(now_ms=lambda: sum(pauses_ms), pause=pauses_ms.append)
    monkeypatch.setattr(lost_files, "clock", clock)
    monkeypatch.setattr(lost_files, "_find_damage", lambda *_: "no snapshot")

    def ask_all(_names, _request):
        return {"n1": answer("n1") if clock.now_ms() > 60_000 else None}

    lost_files.check_files(SimpleNamespace(ask_all=ask_all), ["n1"])
    assert clock.now_ms() > 60_000


def test_a_node_that_falls_silent_while_it_reads_its_snapshot_is_judged_by_its_files(monkeypatch):
    replies = iter([answer("n1", snapshot_verifying=True)])
    cluster = SimpleNamespace(ask_all=lambda *_: {"n1": next(replies, None)})
    monkeypatch.setattr(lost_files, "REPAIR_MS", 0)
    monkeypatch.setattr(lost_files, "_find_damage", lambda *_: "a wrong checksum")
    with pytest.raises(ForeignDataError, match=r"does not answer.*a wrong checksum"):
        lost_files.check_files(cluster, ["n1"])


@pytest.mark.parametrize("advances", [False, True])
def test_a_requested_snapshot_is_awaited_for_as_long_as_it_advances(advances, monkeypatch):
    pauses_ms = []

    def ask_all(_names, _request):
        if sum(pauses_ms) > 3 * lost_files.REPAIR_MS:
            return {"n1": answer("n1")}
        lost = {"lost_file": "/n1/snap/1.snap", "first_index": 2, "snapshot_taking": True}
        counters = {"snapshot.slices": len(pauses_ms) if advances else 0}
        return {"n1": answer("n1", counters=counters, **lost)}

    clock = SimpleNamespace(now_ms=lambda: sum(pauses_ms), pause=pauses_ms.append)
    monkeypatch.setattr(lost_files, "clock", clock)
    cluster = SimpleNamespace(ask_all=ask_all)
    statuses = lost_files.await_repairs(cluster, ["n1"], lost_files.REPAIR_MS, patient=True)
    assert statuses["n1"].snapshot_taking is not advances
