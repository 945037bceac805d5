"""A seed gives `zraft run` the same faults, whatever the cluster does meanwhile."""

import itertools
import random
import re
from types import SimpleNamespace

from zraft.testing.live.faults.nemesis import NEMESES
from zraft.testing.live.faults.target import TargetCluster
from zraft.testing.live.run.program import PlannedSchedule, planned_kinds

NAMES = ["n1", "n2", "n3"]
KINDS = ["kill", "pause", "partition"]


class MoodyCluster(TargetCluster):
    """Its nodes and its leader come and go at random."""

    def __init__(self, mood):
        self.mood = random.Random(mood)
        done = SimpleNamespace(failure=None, changed=True, mono_ns=1)
        split = SimpleNamespace(id="f", kind="partition", links=[], groups=[])
        cluster = SimpleNamespace(
            file=SimpleNamespace(names=NAMES),
            table=lambda: {name: self.row() for name in NAMES},
            act=lambda *_, **__: [done],
            faults=SimpleNamespace(partition=lambda *_, **__: split, heal=lambda _: []),
        )
        super().__init__(cluster, random.Random(0))

    def row(self):
        return SimpleNamespace(state=self.mood.choice(["running"] * 4 + ["down"]), etcd=None)

    def leader(self):
        return self.mood.choice([None, *NAMES])


def faults_of(directory, seed, mood, kinds=KINDS):
    """Return the first 30 faults without their victims, each with the time before it."""
    target, found = MoodyCluster(mood), []
    schedule = PlannedSchedule(target, kinds, directory, seed)
    while len(found) < 30:
        step_ms = schedule.next_step_ms()
        if fault := schedule.inject():
            found.append((step_ms, re.sub(r"n\d", "", fault.what)))
        if target.mood.random() < 0.3:
            schedule.undo_all()
    return found


def test_kinds_durations_and_order_depend_on_the_seed_alone(tmp_path):
    first = faults_of(tmp_path, seed=1, mood=1)
    assert faults_of(tmp_path, seed=1, mood=2) == first
    assert faults_of(tmp_path, seed=1, mood=3, kinds=KINDS[::-1]) == first
    assert faults_of(tmp_path, seed=2, mood=1) != first


def test_each_kind_comes_before_any_comes_twice():
    assert {*itertools.islice(planned_kinds(7, [*NEMESES]), len(NEMESES))} == {*NEMESES}
    assert [*planned_kinds(7, [])] == []


def test_an_operation_that_is_always_refused_holds_up_nothing(tmp_path, monkeypatch):
    monkeypatch.setitem(NEMESES, "snapshot", lambda: SimpleNamespace(strike=lambda _: None))
    assert len(faults_of(tmp_path, seed=1, mood=1, kinds=["snapshot", "kill"])) == 30


def test_a_shrunk_plan_injects_only_its_faults_with_their_durations(tmp_path):
    def struck(only):
        schedule = PlannedSchedule(MoodyCluster(1), KINDS, tmp_path, 1, only)
        for _ in range(30):
            schedule.inject()
            schedule.undo_all()
        return [(one, fault.what.split()[-1]) for one, fault in schedule.struck.items()]

    kept = struck(None)[2:7:4]
    assert struck([one for one, _ in kept]) == kept != []
