"""The simulator's guarded puts reach the store's plans."""

import pytest

from tests.support.sim_worlds import make_plan
from zraft.machine.kv import guarded
from zraft.testing.sim.runner import Simulation


def violations():
    plan = make_plan(watchers=2, guarded_puts=True, think_us=10_000, faults=(("kill", 1.0),))
    return Simulation(plan, time_s=3.0).run().violations


@pytest.mark.slow
def test_they_form_runs_and_meet_conflicts(monkeypatch):
    plan_puts, lengths = guarded.plan_puts, set()

    def note_length(*arguments):
        puts, results = plan_puts(*arguments)
        lengths.add(len(puts))
        return puts, results

    monkeypatch.setattr(guarded, "plan_puts", note_length)
    assert not violations()
    assert lengths >= {0, 1, 2}


def test_a_defect_that_only_runs_have_is_found(monkeypatch):
    plan_puts = guarded.plan_puts

    def repeat_first_result(*arguments):
        puts, results = plan_puts(*arguments)
        return puts, results[:1] * len(puts)

    monkeypatch.setattr(guarded, "plan_puts", repeat_first_result)
    assert violations()
