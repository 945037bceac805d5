"""A thorough test that is renamed must not drop out of CI unnoticed."""

import subprocess
import sys

import pytest

from tests.support.tiers import ROOT, SAMPLE, VITAL


@pytest.mark.slow
def test_ci_runs_the_named_thorough_tests_and_no_others():
    files = sorted({name.partition("::")[0] for name in VITAL + SAMPLE})
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", *files]
    command += ["--tier", "slow", "-m", "thorough"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True)
    chosen = [line for line in done.stdout.splitlines() if "::" in line]
    counts = {name: sum(test.startswith(name) for test in chosen) for name in VITAL + SAMPLE}
    assert [name for name in VITAL if not counts[name]] == []
    assert [name for name in SAMPLE if counts[name] != 1] == []
    assert len(chosen) == sum(counts.values())
