"""A seeded sample of the stories, and proof that the search can fail."""

import random
from collections import defaultdict

import pytest

from tests.stories import search, shuffle
from zraft.testing.planted_bugs.catalog import PLANTED_BUGS
from zraft.testing.planted_bugs.patches import patched

SEED = 1
BY_NAME = {str(series): series for series in search.ALL_SERIES}
PINNED = search.read_pinned()


def sample():
    """Return one series of each shape, for a class and for a database."""
    groups, draws = defaultdict(list), random.Random(SEED)
    for series in search.ALL_SERIES:
        groups[series.shape, series.kind].append(series)
    return [draws.choice(group) for group in groups.values()]


@pytest.mark.slow
@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("series", sample(), ids=str)
def test_the_verdicts_are_the_pinned_ones(series):
    assert search.complaint(series, search.play(series), PINNED) is None


def test_no_pinned_story_breaks_the_guarantee():
    assert [name for name in PINNED if search.breaks_guarantee(PINNED[name])] == []
    assert PINNED.keys() <= BY_NAME.keys()


def test_a_new_wait_is_noticed_and_so_is_one_that_has_gone():
    series = search.ALL_SERIES[0]
    assert "has no line" in search.complaint(series, ".w.", {})
    assert "has .w." in search.complaint(series, "...", {str(series): ".w."})


WITHOUT_A_RULE = {
    "restarts:B:BB- class n1 killed AA": PLANTED_BUGS["vote-not-recorded"].patches,
    "restarts:B:AAA class n2 killed BB": PLANTED_BUGS["follower-counts-votes"].patches,
    "restarts:D:DAA class n1 killed ==": PLANTED_BUGS["answered-before-settled"].patches,
}


@pytest.mark.slow
@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("name", WITHOUT_A_RULE)
def test_without_one_of_its_rules_the_guarantee_breaks(name):
    series = BY_NAME[name]
    assert search.complaint(series, search.play(series), PINNED) is None
    with patched(WITHOUT_A_RULE[name]):
        verdicts = search.play(series)
    assert "C" in verdicts
    assert "breaks the guarantee" in search.complaint(series, verdicts, PINNED)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(range(1, 3), marks=pytest.mark.slow, id="few"),
        pytest.param(range(3, 24), marks=pytest.mark.thorough, id="more"),
    ],
)
@pytest.mark.parametrize("mode", shuffle.MODES)
def test_no_random_story_changes_a_result(mode, seeds):
    verdicts = {seed: shuffle.Shuffle(mode, seed).play() for seed in seeds}
    assert {seed: one for seed, one in verdicts.items() if one in shuffle.FAILURES} == {}


@pytest.mark.thorough
def test_random_stories_find_a_vote_that_is_not_recorded():
    with patched(PLANTED_BUGS["vote-not-recorded"].patches):
        assert any(shuffle.Shuffle("aimed", seed).play() == "changed" for seed in range(20))
