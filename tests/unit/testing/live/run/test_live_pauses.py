"""`pause-program`: which process it stops, when, and that the process always continues."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from types import SimpleNamespace

import pytest

from tests.cluster.harness import wait_until
from tests.conftest import processes_left
from zraft.system.processes import read_stat
from zraft.testing.live.run import pauses
from zraft.testing.live.run.pauses import FIRST_CALLS, IDLE_MS, ProgramPauses

pytestmark = pytest.mark.cluster

PAUSES_AND_DIES = """
import os, signal, sys
from zraft.system.reaper import reaping
with reaping() as reaper:
    reaper.note_pause(int(sys.argv[1]))
    os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.fixture
def command():
    """Give a shell that waits for its child, and the child's pid."""
    words = ["sh", "-c", "sleep 600 & echo $!; wait"]
    with subprocess.Popen(words, stdout=subprocess.PIPE, process_group=0) as shell:
        child = int(shell.stdout.readline())
        yield shell.pid, child
        os.kill(child, signal.SIGKILL)


@pytest.fixture
def world(monkeypatch):
    """Give the time, the number of calls, and the announced pids."""
    world = SimpleNamespace(now_ms=0, calls=0, announced=[])
    fake = SimpleNamespace(now_ms=lambda: world.now_ms, monotonic_ns=lambda: 0)
    monkeypatch.setattr(pauses, "clock", fake)
    return world


def pauses_in(world, seed=1):
    return ProgramPauses(seed, lambda: world.calls, world.announced.append)


def wait_for(pid, *, stopped):
    wait_until("the signal", lambda: read_stat(pid).stopped == stopped or None, timeout_ms=30_000)


def test_the_working_process_is_paused_after_some_calls_and_continues_in_time(command, world):
    (shell, child), fault = command, pauses_in(world)
    world.calls = FIRST_CALLS - 1
    fault.step(shell)
    assert world.announced == []
    world.calls = 2 * FIRST_CALLS
    fault.step(shell)
    fault.step(shell)
    wait_for(child, stopped=True)
    assert not read_stat(shell).stopped
    world.now_ms = pauses.LONGEST_MS[0]
    fault.step(shell)
    wait_for(child, stopped=False)
    assert world.announced == [child, 0]
    assert [one.what.split()[:3] for one in fault.done] == [["pause", "pid", str(child)]]


def test_closing_ends_a_pause_and_prevents_the_next(command, world):
    (shell, child), fault = command, pauses_in(world)
    world.now_ms = IDLE_MS
    fault.step(shell)
    wait_for(child, stopped=True)
    fault.close()
    wait_for(child, stopped=False)
    world.calls = 10**6
    fault.step(shell)
    assert world.announced == [child, 0]


def test_a_process_that_the_program_has_stopped_stays_so(command, world):
    (shell, child), fault = command, pauses_in(world)
    os.kill(child, signal.SIGSTOP)
    wait_for(child, stopped=True)
    world.now_ms = IDLE_MS
    fault.step(shell)
    fault.close()
    assert world.announced == [shell, 0]
    assert read_stat(child).stopped


def test_a_seed_pauses_at_the_same_calls_at_any_speed(command, world):
    def planned(seed, ms_per_step):
        world.calls, fault, begun = 0, pauses_in(world, seed), []
        while len(fault.done) < 3:
            world.announced.clear()
            world.now_ms += ms_per_step
            fault.step(command[0])
            if any(world.announced):
                begun.append(world.calls)
                world.now_ms += pauses.LONGEST_MS[-1]
            else:
                world.calls += not world.announced
        return begun, [one.what.split()[-1] for one in fault.done]

    assert planned(1, 1) == planned(1, 50) != planned(2, 1)


@pytest.mark.slow
def test_a_paused_process_continues_when_zraft_is_killed(command):
    _, child = command  # it lacks the reaper's variable, so it is not ended
    os.kill(child, signal.SIGSTOP)
    wait_for(child, stopped=True)
    before = {*processes_left()}
    done = subprocess.run([sys.executable, "-c", PAUSES_AND_DIES, str(child)], check=False)
    assert done.returncode == -signal.SIGKILL
    wait_for(child, stopped=False)
    wait_until("the reaper ends", lambda: {*processes_left()} <= before or None, timeout_ms=60_000)
