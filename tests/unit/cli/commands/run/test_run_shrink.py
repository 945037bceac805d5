"""`zraft run --shrink`, with a function in place of the cluster and the command."""

import json
import random
import shlex
from pathlib import Path
from types import SimpleNamespace

import pytest

from zraft.cli.commands.run import run
from zraft.cli.main import main
from zraft.errors import SupervisorError
from zraft.faults.calls.injections import Injection
from zraft.system.child import ExitStatus
from zraft.testing.live.directory import make_directory
from zraft.testing.live.run.calls import select_calls
from zraft.testing.live.run.replay import read_replay
from zraft.testing.live.run.results import Result
from zraft.testing.live.run.shrinking import Shrinker

FAULTS = [Injection("lose-reply" if number % 4 else "expire", number) for number in range(120)]
WORDS = "run --nemesis client --seed 1 --shrink".split()


@pytest.fixture
def program(tmp_path, monkeypatch):
    """Give the faults of each run, and the function of those that makes the exit code."""
    program = SimpleNamespace(runs=[], code=lambda faults: 3 * (FAULTS[70] in faults), stop_at=0)

    def run_once(_run, _program, plan, _settings, out, **_):
        program.runs.append(struck := FAULTS if plan.only is None else plan.only)
        ended, is_stopped = ExitStatus(program.code(struck)), len(program.runs) == program.stop_at
        plan.save(directory := make_directory(out, "run", len(program.runs)))
        counts = {"expire": len(struck)}
        return Result(ended, is_stopped, 1, counts, directory, select_calls([], 0), struck)

    monkeypatch.setattr(run, "_run_once", run_once)
    monkeypatch.chdir(tmp_path)
    return program


def shrink(capsys, *flags):
    """Return what was achieved, and the faults that the kept recording replays."""
    assert main([*WORDS, "--json", *flags, "--", "true"]) == 3
    summary = json.loads(capsys.readouterr().err)
    kept = {summary["directory"], summary["shrunk"]["first_directory"]}
    assert {*map(str, Path.cwd().glob("runs/*"))} == kept
    return summary["shrunk"], read_replay(Path(summary["directory"])).only


def test_repeated_runs_say_that_all_passed_only_if_they_did(program, capsys):
    words = "run --nemesis client --repeat 3 -- true".split()
    program.code = lambda _faults: int(len(program.runs) == 6)
    assert main(words) == 0
    assert "all 3 runs passed" in capsys.readouterr().err
    assert main(words) == 1
    assert "runs passed" not in capsys.readouterr().err


def test_it_shows_its_progress_and_ends_with_the_command_that_replays_the_cause(program, capsys):
    assert main([*WORDS, "--", "true"]) == 3
    told = capsys.readouterr().err
    assert "run 1 of at most 40: it passes with 0 faults; the fewest that fail: 120" in told
    assert "] about 0s left" in told
    assert "true exited 3. One fault is enough:" in told
    assert "2 of 2 replays failed again" in told
    program.runs.clear()
    assert main(shlex.split(told.partition("again: zraft ")[2].splitlines()[0])) == 3
    assert program.runs == [[FAULTS[70]]]


def test_faults_that_fail_only_together_stay(program, capsys):
    program.code = lambda faults: 3 * ({FAULTS[8], FAULTS[99]} <= {*faults})
    assert shrink(capsys)[1] == [FAULTS[8], FAULTS[99]]


def test_another_exit_code_is_another_failure(program, capsys):
    program.code = lambda faults: 3 if FAULTS[70] in faults else 4
    assert shrink(capsys)[1] == [FAULTS[70]]


def test_a_program_that_fails_without_faults_is_run_no_further(program, capsys):
    program.code = lambda _: 3
    assert main([*WORDS, "--", "true"]) == 3
    assert "exited 3 without any fault" in capsys.readouterr().err
    assert program.runs == [FAULTS, []]


def test_no_fault_is_blamed_for_state_that_an_earlier_run_has_broken(program, capsys):
    program.code = lambda faults: 3 * (FAULTS[70] in faults or len(program.runs) > 4)
    assert main([*WORDS, "--", "true"]) == 3
    told = capsys.readouterr().err
    assert "exited 3 without any fault" in told
    assert "an earlier run may have left files" in told
    assert read_replay(Path(told.partition("the first failure: ")[2].split()[0])).only is None


@pytest.mark.parametrize("how", ["budget", "during the command", "between commands", "no cluster"])
def test_an_early_end_keeps_the_best_result(program, capsys, how):
    def code(faults):
        if how == "between commands" and len(program.runs) == 5:
            raise KeyboardInterrupt
        if how == "no cluster" and len(program.runs) == 5:
            raise SupervisorError("the cluster did not start")
        return 3 * bool(faults)

    program.code, program.stop_at = code, 5
    shrunk, only = shrink(capsys, *(["--shrink-runs", "3"] if how == "budget" else []))
    assert shrunk["ended"] == ("budget" if how == "budget" else "interrupted")
    assert only == program.runs[3]
    assert 1 < shrunk["after"] == len(only) < shrunk["before"]


def test_the_estimate_of_the_runs_is_near_their_mean_and_changes_nothing():
    def runs_to_find(cause):
        shrinker, runs = Shrinker(FAULTS[:30]), 0
        while faults := shrinker.propose():
            (shrinker.on_failed if cause in faults else shrinker.on_passed)(faults)
            runs += 1
        assert shrinker.runs_left() == 0
        return runs

    shrinker = Shrinker(FAULTS[:30])
    proposal = shrinker.propose()
    assert shrinker.runs_left() == pytest.approx(sum(map(runs_to_find, FAULTS[:30])) / 30, rel=0.3)
    assert (shrinker.best, shrinker.propose()) == (FAULTS[:30], proposal)


def test_a_failure_that_comes_six_times_in_ten_is_shrunk():
    def is_found(seed):
        chance, shrinker = random.Random(seed), Shrinker(FAULTS)
        cause = chance.choice(FAULTS)
        for _ in range(38):
            if faults := shrinker.propose():
                fails = cause in faults and chance.random() < 0.6
                (shrinker.on_failed if fails else shrinker.on_passed)(faults)
        return cause in shrinker.best and len(shrinker.best) <= 2

    assert sum(map(is_found, range(30))) >= 27
