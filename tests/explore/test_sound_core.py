"""The standard set of profiles finds no violation in the core."""

import pytest

from zraft.testing.explore.profiles import STANDARD
from zraft.testing.explore.runner import Verdict, explore

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("profile", STANDARD, ids=lambda one: one.name)
def test_no_run_within_the_bounds_is_unsafe(profile):
    report = explore([profile])
    assert report.verdict is Verdict.CLEAN, report.found and report.found[1].script
    assert report.states > 100
