"""The commands that follow the logs lose nothing to the sampling of a steady load."""

import json
import subprocess
import sys

import pytest

from tests.cluster.cli.test_cli import InProcessShell
from tests.cluster.harness import STEADY, live_cluster
from zraft.protocol.node import BriefStatus, GetStatus

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

WRITER = """
import time, zraft
kv = zraft.Client(timeout=60).kv
while kv.put("k", "v"):
    time.sleep(0.06)  # steady, and far below the trace's limit
"""
WRITES = 50  # more than one request to the nodes lasts for


@pytest.fixture(scope="module")
def shell():
    """Two of three nodes over tcp, under a steady load."""
    with live_cluster(3, settings=STEADY, transport="tcp") as live:
        made = InProcessShell(live)
        made.run("node", "stop", "follower")
        with subprocess.Popen([sys.executable, "-c", WRITER], env=made.environ) as writer:
            yield made
            writer.kill()


def wait_until_sampled(shell):
    leader = shell.live.leader()
    shell.run("logs", "wait", "trace.suppressed", leader, "--timeout", "120s")
    return leader


def test_a_tail_that_follows_shows_every_write(shell):
    leader = wait_until_sampled(shell)
    words = "logs", "tail", leader, "-f", "-n", "0", "-e", "entries.appended", "--json"
    with shell.background(*words) as tail:
        lines = map(json.loads, tail.stdout)
        next(lines)
        first = shell.live.status(leader).last_index + 1
        indices = (line["last_index"] for line in lines if line["last_index"] >= first)
        assert [next(indices) for _ in range(WRITES)] == [*range(first, first + WRITES)]


def test_a_wait_sees_the_one_write_that_it_names(shell):
    leader = wait_until_sampled(shell)
    condition = f"last_index == {shell.live.status(leader).last_index + WRITES}"
    shell.run("logs", "wait", "entries.appended", leader, "--where", condition, "--timeout", "120s")


def test_the_brief_status_agrees_with_the_whole_one(shell):
    leader = shell.live.leader()
    brief = shell.live.cluster.ask(leader, GetStatus(brief=True), timeout_ms=30_000)
    whole = shell.live.status(leader)
    assert isinstance(brief, BriefStatus)
    assert (brief.leader, brief.term, brief.level) == (leader, whole.term, whole.level)
