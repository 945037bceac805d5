"""The standard set of profiles finds no violation in the core."""

import pytest

from zraft.testing.explore.profiles import STANDARD, named
from zraft.testing.explore.runner import Verdict, explore

QUICK = {"reads-crashes", "snapshots-crashes", "window-delays", "window-crashes"}
QUICK |= {one.name for word in ("withheld", "quorums") for one in named(STANDARD, word)}


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "profile",
    [
        pytest.param(one, id=one.name, marks=[] if one.name in QUICK else pytest.mark.thorough)
        for one in STANDARD
    ],
)
def test_no_run_within_the_bounds_is_unsafe(profile):
    report = explore([profile])
    assert report.verdict is Verdict.CLEAN, report.found and report.found[1].script
    assert report.states > 100
