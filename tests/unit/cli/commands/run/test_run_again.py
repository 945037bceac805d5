"""`zraft run --repeat` and `--replay`: which runs they make, and what they keep."""

import json
import shlex
from pathlib import Path

import pytest

from zraft.cli.commands.run import run
from zraft.cli.main import main
from zraft.system.child import ExitStatus
from zraft.testing.live.directory import make_directory
from zraft.testing.live.run.calls import select_calls
from zraft.testing.live.run.replay import Replay
from zraft.testing.live.run.results import Result

FAILS, INTERRUPTED = 12, 20  # seeds


@pytest.fixture
def plans(tmp_path, monkeypatch):
    """Give the plans of all runs. They start neither a cluster nor the command."""
    made = []

    def run_once(_run, _program, plan, _settings, out, **_):
        made.append(plan)
        plan.save(directory := make_directory(out, "run", plan.seed))
        ended = ExitStatus(3 if plan.seed == FAILS else 0)
        faults = dict.fromkeys(plan.kinds, 1)
        return Result(
            ended, plan.seed == INTERRUPTED, plan.seed, faults, directory, select_calls([], 0)
        )

    monkeypatch.setattr(run, "_run_once", run_once)
    monkeypatch.chdir(tmp_path)
    return made


@pytest.mark.parametrize(
    ("seeds", "code"), [([10, 11, FAILS], 3), ([1, 2, 3, 4], 0), ([19, INTERRUPTED], 0)]
)
def test_repeat_tries_seeds_until_one_fails_and_keeps_the_last_run(plans, capsys, seeds, code):
    assert main(f"run --repeat 4 --seed {seeds[0]} --json -- true".split()) == code
    assert [plan.seed for plan in plans] == seeds
    summary = json.loads(capsys.readouterr().err)
    assert (summary["seed"], summary["runs"]) == (seeds[-1], len(seeds))
    assert [*Path.cwd().glob("runs/*")] == [Path(summary["directory"])]


def test_the_printed_command_makes_the_same_run(plans, capsys):
    words = f"run --etcd -n 5 --nemesis kill,pause --seed {FAILS} -- true".split()
    assert main([*words, "two words"]) == 3
    (line,) = (one for one in capsys.readouterr().err.splitlines() if one.startswith("again: "))
    again = shlex.split(line)[2:]
    assert again[2].startswith("runs/")
    assert again[3:] == ["--", "true", "two words"]
    assert main(again) == main([*again[:3], *words[1:]]) == 3
    assert plans == [Replay(seed=FAILS, kinds=["kill", "pause"], nodes=5, etcd=True)] * 3


def test_repeat_keeps_the_seed_of_a_replay(plans, tmp_path, capsys):
    Replay(seed=0, kinds=[], nodes=1, etcd=False, version="0.6.0rc1").save(tmp_path)
    assert main("run --replay . --repeat 2 -- true".split()) == 0
    assert [plan.seed for plan in plans] == [0, 0]
    assert "zraft 0.6.0rc1 made that run" in capsys.readouterr().err


@pytest.mark.parametrize("flag", ["--seed 2", "--nodes 3", "--nemesis pause"])
def test_flags_may_not_contradict_a_replay(plans, tmp_path, capsys, flag):
    Replay(seed=1, kinds=["kill"], nodes=5, etcd=False).save(tmp_path)
    assert main(f"run --replay . {flag} -- true".split()) == 2
    assert f"{flag.split()[0]} contradicts --replay" in capsys.readouterr().err
    assert plans == []


@pytest.mark.parametrize("text", ["", "[]", '{"schema": "zraft.replay/2"}'])
def test_a_plan_that_cannot_be_read_is_refused(plans, tmp_path, capsys, text):
    (tmp_path / "replay.json").write_text(text)
    assert main("run --replay . -- true".split()) == 2
    assert "replay.json is not the plan of a run" in capsys.readouterr().err
    assert plans == []


def test_a_replay_takes_the_file_of_the_plan_too(plans, tmp_path):
    plan = Replay(seed=1, kinds=["kill"], nodes=5, etcd=False)
    plan.save(tmp_path)
    assert main("run --replay replay.json -- true".split()) == 0
    assert plans == [plan]


def test_client_still_names_the_kinds_of_a_recording_without_pause_holder(plans, tmp_path):
    kinds = "lose-reply lose-request late-reply expire compact-watch cut-watch outage pause-program"
    old = {"schema": "zraft.replay/1", "seed": 1, "kinds": kinds.split(), "nodes": 3, "etcd": False}
    (tmp_path / "replay.json").write_text(json.dumps(old | {"version": "0.6.0"}))
    assert main("run --replay . --nemesis client -- true".split()) == 0
    assert (plans[0].kinds, plans[0].only) == (kinds.split(), None)
