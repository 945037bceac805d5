"""`zraft logs` without a verb, and the story for programs."""

import json
import subprocess
import sys

import pytest

from tests.unit.cli.commands.test_logs import BASE_NS, cluster, tail
from tests.unit.cli.commands.test_logs_story import scene, told, words
from zraft import clock
from zraft.cli.commands.logs import verbs as logs
from zraft.cli.main import main

__all__ = ["cluster", "scene"]

FAILOVER = [
    "process.exited",
    *["peer.down"] * 3,
    *["election.started"] * 3,
    *["vote.granted"] * 2,
    "election.won",
]


@pytest.mark.parametrize("given", ["n1", "all", "-n 2 n1", "--json", "-l info", "-C default"])
def test_the_verb_may_be_left_out(scene, capsys, given):
    scene.fail_over()
    assert main(["logs", *given.split()]) == 0
    assert capsys.readouterr().out.splitlines() == tail(capsys, *given.split()) != []


@pytest.mark.parametrize("is_terminal", [False, True])
@pytest.mark.parametrize("given", ["", "help", "--help"])
def test_logs_alone_is_the_story_only_on_a_terminal(scene, capsys, monkeypatch, given, is_terminal):
    scene.fail_over()
    monkeypatch.setattr("sys.stdout.isatty", lambda: is_terminal)
    assert main(["logs", *given.split()]) == 0
    expected = "won the vote" if is_terminal and not given else "Usage: zraft logs COMMAND"
    assert expected in capsys.readouterr().out


@pytest.mark.parametrize(("given", "usage"), [("-f -h", "tail"), ("-C shop --help", "COMMAND")])
def test_a_flag_of_tail_leads_to_its_help(capsys, given, usage):
    assert main(["logs", *given.split()]) == 0
    assert f"Usage: zraft logs {usage}" in capsys.readouterr().out


def test_the_story_as_json_has_each_line_of_its_rows_as_logged(scene, capsys):
    scene.fail_over()
    for index in range(4, 104):
        scene.commit(index)
    lines = tail(capsys, "--story", "--json")
    assert [json.loads(line)["event"] for line in lines] == FAILOVER + ["commit.advanced"] * 100
    files = scene.directory.glob("*/*.jsonl")
    assert set(lines) < {line for file in files for line in file.read_text().splitlines()}


def test_the_story_takes_a_count_of_rows_and_targets_but_no_filter(scene, capsys):
    scene.fail_over()
    assert tail(capsys, "--story", "-n", "2", "--field", "event") == FAILOVER[-3:]
    assert tail(capsys, "--story", "n2", "--field", "node") == ["n2"] * 3
    assert main(["logs", "--story", "-l", "info"]) == 2


def test_following_the_story_prints_each_event_once(scene, capsys, monkeypatch):
    def polls(*_, **__):
        scene.fail_over()
        for _ in range(3):
            scene.at_ms += 1000
            yield

    monkeypatch.setattr(logs, "_polls", polls)
    monkeypatch.setattr(clock, "monotonic_ns", lambda: BASE_NS + scene.at_ms * 1_000_000)
    scene.fail_over()
    scene.at_ms += 1000
    scene.fail_over()  # still within the merger's window
    assert tail(capsys, "--story", "-f", "--field", "event") == FAILOVER * 3


def test_snapshots_are_told_but_a_pipe_gains_no_row(scene, capsys):
    events = ["snapshot.taken", "snapshot.send_begun", "snapshot.installed"]
    for event in events:
        scene.say("n1", event)
    rows = told(capsys)
    assert [row.split()[3] for row in rows] == events
    assert words(tail(capsys)[:-1]) == rows[-1:]
    assert words(tail(capsys, "--story")[:-1]) == rows
    assert words(tail(capsys, "-n", "9")[:-1]) == rows


@pytest.mark.slow
@pytest.mark.parametrize("given", ["-f -n 0", "-f -n 0 --story", "wait peer.down --timeout 1h"])
def test_the_command_ends_when_the_reader_of_its_json_has_gone(cluster, given):
    command = [sys.executable, "-m", "zraft", "logs", *given.split(), "--json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        process.stdout.close()
        try:
            assert process.wait(30) == 0
        finally:
            process.kill()
