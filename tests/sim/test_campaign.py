"""Many seeds, every invariant after every step, and every rare situation reached."""

from __future__ import annotations

import pytest

from zraft.testing.sim.campaign import run_campaign
from zraft.testing.sim.campaign_results import CampaignProgress, Totals
from zraft.testing.sim.marks import missing

TIME_S = 15.0


def run_seeds(seeds: range) -> Totals:
    """Run seeds one after the other, beside other tests; none breaks an invariant."""
    totals = run_campaign(seeds, time_s=TIME_S, jobs=1, progress=CampaignProgress(None, TIME_S))
    trace = "\n".join(totals.failed[0]["trace"][-80:]) if totals.failed else ""
    assert not totals.failed, "\n".join([*totals.lines(), trace])
    assert totals.seeds == len(seeds)
    return totals


@pytest.mark.slow
@pytest.mark.parametrize(
    "seeds", [range(200, 203), pytest.param(range(203, 210), marks=pytest.mark.thorough)], ids=str
)
def test_a_few_seeds_hold(seeds: range) -> None:
    """The quick form of the search below, with other seeds."""
    assert run_seeds(seeds).operations > 0


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.timeout(1200)
def test_sixty_seeds_hold_and_reach_every_situation() -> None:
    """No seed breaks an invariant, and together they prove that they tested something."""
    totals = run_seeds(range(60))
    report = "\n".join(totals.lines())
    assert missing(totals.marks) == [], report
    under_faults_s = totals.seeds * TIME_S
    assert totals.operations >= 100 * under_faults_s, report
    assert sum(totals.faults.values()) >= 2 * under_faults_s, report
    assert totals.undecided_keys == 0, report
