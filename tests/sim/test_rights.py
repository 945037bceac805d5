"""Simulated worlds in which rights change under snapshots and restarts, and their planted bugs."""

import re
from collections import Counter

import pytest

from zraft.testing.sim.marks import missing
from zraft.testing.sim.plan import RIGHTS_SEEDS, USERS_FROM, draw_plan
from zraft.testing.sim.runner import run_seed
from zraft.testing.zoo.catalog import planted

TIME_S = 4
BUGS = {
    "merged-rights-outlive-a-change": (0, "against its rights|another state"),
    "user-ids-return-after-a-snapshot": (12, "against its rights|another state"),
    "watch-outlives-its-right": (0, "serves a watch"),
    "anonymous-write-overtakes-enable": (5, "serves a write of user 1"),
}
"""Where in `RIGHTS_SEEDS` the search for each begins, and what it finds."""


def test_half_of_the_later_seeds_have_users():
    seeds = range(USERS_FROM - 10, USERS_FROM + 10)
    assert [seed for seed in seeds if draw_plan(seed).users] == [*seeds[10::2]]


@pytest.mark.slow
def test_a_few_worlds_reach_every_situation():
    marks = Counter()
    for seed in RIGHTS_SEEDS[0], RIGHTS_SEEDS[4]:
        outcome = run_seed(seed, time_s=TIME_S)
        assert outcome.violations == [], outcome.replay
        marks.update(outcome.marks)
    assert missing(marks) == []


@pytest.mark.slow
@pytest.mark.parametrize("bug", BUGS)
def test_the_planted_bug_is_found(bug):
    first, complaint = BUGS[bug]
    with planted(bug):
        outcomes = (run_seed(seed, time_s=TIME_S) for seed in RIGHTS_SEEDS[first : first + 60])
        found = next(one for one in outcomes if one.violations)
    assert re.search(complaint, found.violations[0])
    assert run_seed(found.seed, time_s=TIME_S).violations == []
