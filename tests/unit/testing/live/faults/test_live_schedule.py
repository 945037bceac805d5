"""Which kind of fault a run draws next."""

import random
from types import SimpleNamespace

from zraft.testing.live.faults.nemesis import NEMESES
from zraft.testing.live.faults.schedule import FaultSchedule


def drawn(monkeypatch, directory, kinds, effective=()):
    struck = []
    for kind in kinds:
        nemesis = SimpleNamespace(strike=lambda _, kind=kind: struck.append(kind))
        monkeypatch.setitem(NEMESES, kind, lambda nemesis=nemesis: nemesis)
    schedule = FaultSchedule(SimpleNamespace(rng=random.Random(7)), kinds, directory)
    schedule.counts.update(effective)
    for _ in range(200):
        schedule.inject()
    return struck


def test_a_seed_of_the_last_release_draws_the_same_kinds(monkeypatch, tmp_path):
    kinds, rng = ["kill", "pause", "partition"], random.Random(7)
    assert drawn(monkeypatch, tmp_path, kinds, ["kill"]) == [rng.choice(kinds) for _ in range(200)]


def test_among_all_kinds_one_without_an_effect_so_far_is_preferred(monkeypatch, tmp_path):
    others = [kind for kind in NEMESES if kind != "drop"]
    assert drawn(monkeypatch, tmp_path, [*NEMESES], others).count("drop") > 80
