"""Many seeds, every invariant after every step, and every rare situation reached."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from zraft.cli.main import main
from zraft.testing.sim.campaign import run_campaign
from zraft.testing.sim.campaign_results import CampaignProgress, Totals
from zraft.testing.sim.features import FEATURES
from zraft.testing.sim.marks import OF_FEATURES, RARE_WITH_EDITS, missing
from zraft.testing.sim.plan import draw_plan
from zraft.testing.sim.runner import run_seed

TIME_S = 15.0
MAX_SEEDS = 400
STEP = 4  # seeds between two looks at what is missing


def run_seeds(seeds: Sequence[int], progress: CampaignProgress) -> Totals:
    """Run seeds one after the other, beside other tests; none breaks an invariant."""
    totals = run_campaign(seeds, time_s=TIME_S, jobs=1, progress=progress)
    trace = "\n".join(totals.failed[0]["trace"][-80:]) if totals.failed else ""
    assert not totals.failed, "\n".join([*totals.lines(), trace])
    assert progress.done >= {*seeds}
    return totals


def run_until_reached(reached: set[str], progress: CampaignProgress) -> None:
    """Run seeds of a world until `reached` has every situation that this world requires."""
    totals, end = progress.totals, 0
    while lacking := missing(dict.fromkeys(reached, 1), totals.world):
        assert end < MAX_SEEDS, lacking
        end += STEP
        reached.update(run_seeds(range(end), progress).marks)
    assert totals.undecided_keys == 0, "\n".join(totals.lines())


@pytest.mark.slow
@pytest.mark.parametrize("feature", FEATURES)
def test_a_world_with_the_feature_holds(feature: str) -> None:
    """The quick form of the search below. The seed draws the other features."""
    seed = int.from_bytes(feature.encode()) % 9973
    outcome = run_seed(seed, time_s=TIME_S, world=f"+{feature}")
    assert outcome.violations == [], outcome.replay
    assert outcome.marks


@pytest.mark.thorough
@pytest.mark.timeout(2400)
def test_many_seeds_hold_and_reach_every_situation() -> None:
    """No seed breaks an invariant, and together they prove that they tested something."""
    progress = CampaignProgress(None, TIME_S)
    busy = [seed for seed in range(MAX_SEEDS) if draw_plan(seed).clients > 1][:60]
    totals = run_seeds(busy, progress)
    report = "\n".join(totals.lines())
    under_faults_s = totals.seeds * TIME_S
    assert totals.operations >= 100 * under_faults_s, report
    assert sum(totals.faults.values()) >= 2 * under_faults_s, report
    assert totals.undecided_keys == 0, report
    reached = {*totals.marks, *RARE_WITH_EDITS}  # those take a campaign of their own
    for feature in OF_FEATURES:
        run_until_reached(reached, CampaignProgress(None, TIME_S, f"+{feature}"))
    run_until_reached(reached, progress)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("flags", "exit_code"),
    [("", 0), ("--break quorum-off-by-one", 8), ("--object examples.inventory:Inventory", 0)],
)
def test_the_seed_of_the_manual_shows_what_it_says(flags: str, exit_code: int) -> None:
    assert main(["sim", "run", "42", "-q", *flags.split()]) == exit_code
