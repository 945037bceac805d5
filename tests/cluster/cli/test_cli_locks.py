"""`zraft lock` and `zraft elect`: commands that run only while their machine has a lock."""

import json
import os
import pty
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import zraft
from tests.cluster.bare_nodes import BareNodes
from tests.cluster.harness import wait_until
from zraft.system.processes import read_stat

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

PROGRAM = str(Path(sys.executable).with_name("zraft"))
PATIENCE_S = 60


def environ_of(nodes: BareNodes) -> dict[str, str]:
    return {**os.environ, "ZRAFT_HOME": str(nodes.base), "ZRAFT_CLUSTER": "c"}


def run(nodes: BareNodes, *arguments: str, expect: int = 0) -> subprocess.CompletedProcess[str]:
    """Run a command to its end."""
    done = subprocess.run(
        [PROGRAM, *arguments],
        env=environ_of(nodes),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
        check=False,
    )
    assert done.returncode == expect, done.stderr
    return done


def begin(nodes: BareNodes, *arguments: str) -> subprocess.Popen[str]:
    """Begin a command."""
    return subprocess.Popen(
        [PROGRAM, *arguments],
        env=environ_of(nodes),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def line(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    return process.stdout.readline().strip()


def wait_until_gone(pid: int) -> None:
    wait_until("it is gone", lambda: not is_alive(pid) or None, timeout_ms=1000 * PATIENCE_S)


def is_alive(pid: int) -> bool:
    """Return whether a process runs; a zombie does not."""
    return (stat := read_stat(pid)) is not None and not stat.ended


@pytest.mark.thorough
@pytest.mark.portable
def test_command_has_the_lock_and_its_token_and_decides_the_exit_code(one: BareNodes) -> None:
    """Others hear who has it. Signals reach the command, which decides how it ends."""
    script = "trap 'echo bye; exit 42' TERM; echo $ZRAFT_LOCK_TOKEN; while :; do sleep 0.1; done"
    assert run(one, "lock", "build").stdout == "the lock is free\n"
    with begin(one, "lock", "build", "--owner", "me", "--", "sh", "-c", script) as holder:
        token = int(line(holder))
        found = json.loads(run(one, "lock", "build", "--json").stdout)
        assert found["holder"] == {"owner": "me", "token": token}
        busy = run(one, "lock", "build", "--no-wait", "--", "true", expect=5)
        assert 'the lock "build" is taken by me' in busy.stderr
        holder.terminate()
        assert line(holder) == "bye"
        assert holder.wait(PATIENCE_S) == 42
    again = run(one, "lock", "build", "--", "sh", "-c", "echo $ZRAFT_LOCK_TOKEN; exit 3", expect=3)
    assert int(again.stdout) > token


@pytest.mark.thorough
def test_command_and_its_children_are_stopped_when_the_lock_cannot_be_renewed(
    one: BareNodes,
) -> None:
    """Also if they ignore SIGTERM."""
    script = "trap '' TERM; sleep 600 & echo $!; wait; sleep 600"
    with begin(one, "lock", "build", "--ttl", "3s", "--", "sh", "-c", script) as holder:
        child = int(line(holder))
        one.runs["n1"].kill()
        _, told = holder.communicate(timeout=PATIENCE_S)
        assert holder.returncode == 7
        assert 'the command was stopped, because the lock "build" could not be renewed' in told
        wait_until_gone(child)


@pytest.mark.thorough
def test_next_machine_leads_when_a_leader_is_killed(one: BareNodes) -> None:
    """Its command ends with it, and does not go on beside the new leader's."""
    command = ["--ttl", "2s", "--", "sh", "-c", "echo $$ $ZRAFT_LOCK_TOKEN; exec sleep 600"]
    with begin(one, "elect", "x", *command) as first:
        pid, token = map(int, line(first).split())
        with begin(one, "elect", "x", "--owner", "second", *command) as second:
            first.kill()
            wait_until_gone(pid)
            assert int(line(second).split()[1]) > token
            assert run(one, "elect", "x").stdout == "second\n"
            second.terminate()
            assert second.wait(PATIENCE_S) == 128 + signal.SIGTERM


def test_command_can_ask_questions_on_a_terminal(one: BareNodes) -> None:
    """It reads from the terminal, and gets its Ctrl-C."""
    pid, terminal = pty.fork()
    if not pid:
        command = ["sed", "s/^/got /"]  # no shell, which loses a Ctrl-C that comes while it forks
        os.execve(PROGRAM, [PROGRAM, "lock", "x", "--", *command], environ_of(one))
    told = b""
    os.write(terminal, b"yes\n")
    while b"got yes" not in told:
        told += os.read(terminal, 1000)
    os.write(terminal, b"\x03")
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 128 + signal.SIGINT
    os.close(terminal)
    with zraft.Client("c", environ=environ_of(one)) as client:
        assert client.lock("x").holder() is None


def test_mistakes_are_reported_before_waiting(one: BareNodes) -> None:
    assert 'no command "nonsense"' in run(one, "lock", "x", "--", "nonsense", expect=2).stderr
    assert "before --: y" in run(one, "lock", "x", "y", "--", "true", expect=2).stderr


@pytest.mark.thorough
def test_watch_without_a_prefix_runs_a_command(one: BareNodes) -> None:
    """What follows `--` is the command, also if the argument before it is missing."""
    with zraft.Client("c", environ=environ_of(one)) as client:
        first = client.kv.put("any", "1").revision
    script = "cat; exit 9"
    begun = ["kv", "watch", "--from-revision", str(first)]
    done = run(one, *begun, "--", "sh", "-c", script, expect=2)
    assert json.loads(done.stdout)["key"] == "any"
