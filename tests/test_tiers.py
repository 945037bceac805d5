"""CI runs the tests that it is meant to run: none drops out unnoticed."""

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


CASES = """
import pytest

@pytest.mark.slow
@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("seed", range(5))
def test_some(seed): ...

@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_all(seed): ...
"""


@pytest.mark.slow
@pytest.mark.parametrize(("tier", "counts"), [("slow", (2, 3)), ("thorough", (5, 3))])
def test_ci_runs_as_many_cases_as_a_test_names(tier, counts, tmp_path):
    (tmp_path / "test_cases.py").write_text(CASES)
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-p", "tests.conftest"]
    command += ["-c", "pyproject.toml", "--tier", tier, tmp_path]
    listed = subprocess.check_output(command, cwd=ROOT, text=True)
    assert (listed.count("::test_some["), listed.count("::test_all[")) == counts
