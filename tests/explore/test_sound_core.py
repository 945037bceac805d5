"""The standard set of profiles finds no violation in the core."""

import pytest

from zraft.testing.explore.profiles import STANDARD
from zraft.testing.explore.runner import Verdict, explore

pytestmark = pytest.mark.slow

COSTLY = {
    "all-four",
    "all-triples",
    "log-leaders",
    "reads-delays",
    "snapshots-leaders",
    "snapshots-restarts",
    "members-leaders",
    "members-crashes",
    "transfers-restarts",
    "transfers-crashes",
    "prevotes-delays",
    "prevotes-crashes",
}
PROFILES = [
    pytest.param(one, id=one.name, marks=pytest.mark.thorough if one.name in COSTLY else ())
    for one in STANDARD
]


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("profile", PROFILES)
def test_no_run_within_the_bounds_is_unsafe(profile):
    report = explore([profile])
    assert report.verdict is Verdict.CLEAN, report.found and report.found[1].script
    assert report.states > 100
