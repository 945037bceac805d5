"""Many seeds, every invariant after every step, and every rare situation reached."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from zraft.testing.sim.campaign import run_campaign
from zraft.testing.sim.campaign_results import CampaignProgress, Totals
from zraft.testing.sim.marks import missing
from zraft.testing.sim.plan import draw_plan

TIME_S = 15.0
CI_SEEDS = (range(200, 203), range(203, 210), (213, 216, 217, 218, 223), (225, 228, 231, 235, 237))
"""Chosen by what they cover: the sixty below have neither guarded puts nor gateways."""


def run_seeds(seeds: Sequence[int]) -> Totals:
    """Run seeds one after the other, beside other tests; none breaks an invariant."""
    totals = run_campaign(seeds, time_s=TIME_S, jobs=1, progress=CampaignProgress(None, TIME_S))
    trace = "\n".join(totals.failed[0]["trace"][-80:]) if totals.failed else ""
    assert not totals.failed, "\n".join([*totals.lines(), trace])
    assert totals.seeds == len(seeds)
    return totals


@pytest.mark.slow
@pytest.mark.parametrize("seeds", CI_SEEDS, ids=str)
def test_a_few_seeds_hold(seeds: Sequence[int]) -> None:
    """The quick form of the search below, with other seeds."""
    assert run_seeds(seeds).operations > 0


def test_the_seeds_of_ci_cover_every_kind_of_world() -> None:
    plans = [draw_plan(seed) for seeds in CI_SEEDS for seed in seeds]
    least = {"guarded_puts": 10, "gateways": 8, "watchers": 5, "hosts": 5, "upgrade_us": 5}
    least |= {"spares": 5, "guarded": 3, "lockers": 3, "read_faults": 3}
    for kind, count in least.items():
        assert sum(bool(getattr(plan, kind)) for plan in plans) >= count, kind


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
