"""The simulator's rules of progress hold for the client, and fail for one that stalls."""

import pytest

from zraft.testing.sim.marks import WITH_PROGRESS, missing
from zraft.testing.sim.plan import PROGRESS_SEEDS
from zraft.testing.sim.runner import run_seed
from zraft.testing.zoo.catalog import planted

SEEDS = PROGRESS_SEEDS[:10]
FOUND_BY = {
    ("slow-result-dropped", "although a renewal was answered in time"): 1,
    ("any-reply-restarts-the-timer", "no progress: a gateway's"): 7,
    ("short-timeout-strands-others", "no progress: a client's"): 2,
}
"""Each bug, what the simulator says, and which of the seeds to try first."""


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_the_client_keeps_both_rules(seed):
    outcome = run_seed(seed)
    assert outcome.violations == []
    assert outcome.marks["progress_checked"]


@pytest.mark.slow
@pytest.mark.parametrize(("bug", "complaint"), FOUND_BY)
def test_a_planted_stall_breaks_a_rule(bug, complaint):
    seeds = SEEDS[FOUND_BY[bug, complaint]], *SEEDS
    with planted(bug):
        assert any(complaint in "".join(run_seed(seed).violations) for seed in seeds)


def test_a_campaign_of_these_worlds_needs_only_their_situations():
    assert missing({"progress_checked": 1}) == list(WITH_PROGRESS)[1:]
