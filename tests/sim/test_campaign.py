"""Many seeds, every invariant after every step, and every rare situation reached."""

from collections import Counter
from collections.abc import Sequence

import pytest

from zraft.cli.main import main
from zraft.testing.sim.campaign import run_campaign, search_for_missing
from zraft.testing.sim.campaign_results import CampaignProgress, Totals
from zraft.testing.sim.features import FEATURES
from zraft.testing.sim.marks import missing, required
from zraft.testing.sim.plan import draw_plan
from zraft.testing.sim.report import summary, to_document
from zraft.testing.sim.runner import Outcome, run_seed

TIME_S = 15.0
MAX_SEEDS = 400


def run_seeds(seeds: Sequence[int], progress: CampaignProgress) -> Totals:
    """Run seeds one after the other, beside other tests; none breaks an invariant."""
    totals = run_campaign(seeds, time_s=TIME_S, jobs=1, progress=progress)
    trace = "\n".join(totals.failed[0]["trace"][-80:]) if totals.failed else ""
    assert not totals.failed, "\n".join([*totals.lines(), trace])
    assert progress.done >= {*seeds}
    return totals


def fake_run(marks_by_world, worlds, failed=()):
    def run(seeds, progress):
        worlds.append(progress.totals.world)
        marks = Counter(marks_by_world.get(progress.totals.world, ()))
        return Totals(seeds=len(seeds), marks=marks, failed=[*failed])

    return run


def totals_without(*marks, world=""):
    return Totals(marks=Counter(required(world).keys() - {*marks}), world=world)


def test_a_missing_situation_is_searched_in_the_world_of_its_feature() -> None:
    totals, worlds = totals_without("split_vote", "leader_contradicted"), []
    found = {"": ["split_vote"], "+restores": ["leader_contradicted"]}
    search_for_missing(totals, TIME_S, fake_run(found, worlds))
    assert (worlds, missing(totals.marks)) == (["", "+restores"], [])
    assert "  8 further seeds searched for missing situations" in totals.lines()


def test_a_search_stays_in_a_named_world_and_ends_if_it_finds_nothing() -> None:
    totals, worlds = totals_without("history_forked", world="restores"), []
    search_for_missing(totals, TIME_S, fake_run({}, worlds))
    assert ({*worlds}, missing(totals.marks, "restores")) == ({"restores"}, ["history_forked"])


def test_a_seed_that_fails_in_a_search_fails_the_campaign() -> None:
    totals, worlds = totals_without("split_vote"), []
    search_for_missing(totals, TIME_S, fake_run({}, worlds, failed=[{"seed": 1000}]))
    assert (worlds, totals.failed) == ([""], [{"seed": 1000}])


def test_a_campaign_counts_the_seeds_that_were_excused() -> None:
    ended = Outcome(1, TIME_S, marks={"result_lost_in_a_power_cut": 1, "stopped_by_tie": 5})
    totals = Totals()
    for outcome in ended, Outcome(2, TIME_S, marks={"stopped_by_tie": 3, "split_vote": 1}):
        totals.add(to_document(outcome))
    report = "\n".join(totals.lines())
    for text in " 1 seeds ended early", " 2  stopped_by_tie:", " 0  history_forked:":
        assert text in report
    assert summary(ended)[-1].startswith("  ended early: a power cut took a vote")


CHEAPER_SEEDS = {"worker": 5417, "members": 1742, "turn-stalls": 1594}
"""For the features whose usual seed draws a world that takes several times as long as others."""


@pytest.mark.ci_cases(2)
@pytest.mark.slow
@pytest.mark.parametrize("time_s", [4, pytest.param(TIME_S, marks=pytest.mark.thorough)])
@pytest.mark.parametrize("feature", FEATURES)
def test_a_world_with_the_feature_holds(feature: str, time_s: float) -> None:
    """The quick form of the search below. The seed draws the other features."""
    seed = CHEAPER_SEEDS.get(feature) or int.from_bytes(feature.encode()) % 9973
    outcome = run_seed(seed, time_s=time_s, world=f"+{feature}")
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
    search_for_missing(totals, TIME_S, run_seeds)
    assert missing(totals.marks) == []
    assert totals.undecided_keys == 0, "\n".join(totals.lines())


@pytest.mark.slow
@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("flags", "exit_code"),
    [
        ("", 0),
        ("--break quorum-off-by-one", 8),
        pytest.param("--object examples.inventory:Inventory", 0, marks=pytest.mark.thorough),
    ],
)
def test_seed_42_fails_only_with_a_planted_bug(flags: str, exit_code: int) -> None:
    assert main(["sim", "run", "42", "-q", *flags.split()]) == exit_code
