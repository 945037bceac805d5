"""`zraft check run --break`: the checker catches each planted bug, and passes sound nodes.

`ZRAFT_TEST_RUNS=10` runs each schedule ten times with its bug, and ten times without.
"""

import json
import os
import signal
import subprocess
from pathlib import Path

import pytest

from tests.cluster.faults.test_check_run import command, place, processes_in
from zraft.cli.recordings.building import of_check
from zraft.node.server.members.rollbacks import SHARE_MS
from zraft.testing.broken import runner
from zraft.testing.broken.schedules import SCHEDULES, Schedule
from zraft.testing.broken.stage import Stage
from zraft.testing.checker.history import read_history
from zraft.testing.checker.linearizability import check_history

__all__ = ["place"]

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

RUNS = range(int(os.environ.get("ZRAFT_TEST_RUNS") or 1))
WRONG_ANSWERS = {
    "reply-before-sync": ("get", "old", "n2"),
    "vote-before-sync": ("get", "old", "n3"),
    "stale-read-without-quorum": ("get", "old", "n1"),
    "quorum-off-by-one": ("get", "old", "n2"),
    "repeats-known-at-the-door-only": ("incr", 3, "n2"),
}
SOUND_OUTCOMES = {
    "reply-before-sync": ["ok", "unknown", "old"],
    "vote-before-sync": ["ok", "ok", "fail", "new"],
    "stale-read-without-quorum": ["ok", "ok", "fail", "new"],
    "quorum-off-by-one": ["ok", "unknown", "old"],
    "repeats-known-at-the-door-only": [1, 2, 2],
}


def run(place, *words):
    arguments, environ = command(place, *words)
    done = subprocess.run(arguments, env=environ, capture_output=True, text=True, check=False)
    assert [path.name for path in place.iterdir()] == ["runs"], "the cluster left files"
    return done


@pytest.mark.thorough
@pytest.mark.parametrize("_number", RUNS)
@pytest.mark.parametrize("bug", SCHEDULES)
def test_the_bug_is_caught_and_the_recording_opens_there(place, bug, _number):
    done = run(place, "--break", bug, "--json")
    assert done.returncode == 8, done.stdout + done.stderr
    document = json.loads(done.stdout)
    assert (document["schema"], document["caught"]) == ("zraft.check.break/1", True), done.stdout
    assert (document["crashes"], document["shortfalls"]) == ([], [])
    (found,) = document["check"]["counterexamples"]
    wrong = found["operation"]
    assert (wrong["op"], wrong["output"], wrong["note"]["node"]) == WRONG_ANSWERS[bug]
    directory = Path(document["directory"])
    assert check_history(read_history(directory / "history.jsonl")).verdict == "not-linearizable"
    recording = of_check(directory, None)
    (failed,) = [event for event in recording.events if event["event"] == "run.failed"]
    assert failed["t"] == recording.at
    assert failed["text"].startswith(f"x: {found['why']} (client {wrong['process']}: {wrong['op']}")
    elections = [event["t"] for event in recording.events if event["event"] == "election.won"]
    assert elections[1] < recording.at


@pytest.mark.thorough
@pytest.mark.parametrize("_number", RUNS)
@pytest.mark.parametrize("bug", SCHEDULES)
def test_the_control_passes(place, bug, _number):
    done = run(place, "--break", bug, "--control", "--json")
    assert done.returncode == 0, done.stdout + done.stderr
    document = json.loads(done.stdout)
    assert (document["control"], document["caught"], document["explanation"]) == (True, False, None)
    history = read_history(Path(document["directory"]) / "history.jsonl")
    assert [op.output or op.status for op in history] == SOUND_OUTCOMES[bug]


@pytest.mark.thorough
def test_the_verdict_names_the_operation_and_explains_the_bug(place):
    done = run(place, "--break", "reply-before-sync")
    assert done.returncode == 8, done.stdout + done.stderr
    (marked,) = [line for line in done.stdout.splitlines() if "cannot be placed" in line]
    assert 'get → "old"' in marked
    assert SCHEDULES["reply-before-sync"].explanation in " ".join(done.stdout.split())
    assert "zraft dashboard export failed.html --values --from" in done.stdout
    assert "n2 loses power" in done.stderr


def test_a_schedule_that_stops_early_exposes_nothing_and_says_so(place, monkeypatch):
    def wait_in_vain(stage):
        stage.put("old", at="n1")
        stage.wait("n2 leads", ["n2"], lambda status: status.role == "leader", 0)

    monkeypatch.setitem(SCHEDULES, "quorum-off-by-one", Schedule(wait_in_vain, ""))
    result = runner.run_broken("quorum-off-by-one", place, os.environ, lambda _: None)
    assert (result.is_caught, result.check.verdict) == (False, "linearizable")
    assert result.shortfalls == [
        "the schedule stopped early: waited 0 s in vain until n2 leads",
        "the clients saw nothing wrong, although the nodes had the bug",
    ]


@pytest.mark.thorough
def test_a_stall_that_catches_an_earlier_sync_is_set_up_again(tmp_path, monkeypatch):
    wait_for_fault, stalls = Stage._wait_for_fault, []

    def sync_first(stage, fault_id, names, *timeout_ms):
        if names == ["n2"]:
            stalls.append(fault_id)
            if len(stalls) == 1:
                wait_for_fault(stage, fault_id, names, *timeout_ms)
                stage.put("old", at="n1", may_hang=True)
        wait_for_fault(stage, fault_id, names, *timeout_ms)

    monkeypatch.setattr(Stage, "_wait_for_fault", sync_first)
    result = runner.run_broken("reply-before-sync", tmp_path, os.environ, id, is_control=True)
    assert (result.shortfalls, result.check.verdict) == ([], "linearizable")
    assert len(stalls) >= 2


@pytest.mark.thorough
def test_an_interrupt_during_a_stalled_sync_leaves_nothing(place):
    arguments, environ = command(place, "--break", "reply-before-sync", "--control")
    with subprocess.Popen(arguments, env=environ, stderr=subprocess.PIPE, text=True) as process:
        assert any("stalls" in line for line in process.stderr)
        process.send_signal(signal.SIGINT)
        assert process.wait(30) == 130
    assert processes_in(place) == []
    assert [path.name for path in place.iterdir()] == ["runs"]


@pytest.mark.thorough
def test_a_double_vote_is_caught_even_if_the_voter_is_killed_late(tmp_path, monkeypatch):
    """By then, an ordinary node has saved its commit point, and would stop at the second leader."""
    kill = Stage.kill

    def kill_late(stage, name):
        late_ms = stage.status(name).uptime_ms + 3 * SHARE_MS
        stage.wait("it is late", [name], lambda status: status.uptime_ms > late_ms)
        kill(stage, name)

    monkeypatch.setattr(Stage, "kill", kill_late)
    result = runner.run_broken("vote-before-sync", tmp_path, os.environ, print)
    assert (result.crashes, result.is_caught) == ([], True)
