"""The faults that pause: which process they stop, when, and that it always continues."""

import os
import signal
import subprocess
import sys
from types import SimpleNamespace

import pytest

from tests.cluster.harness import wait_until
from tests.conftest import processes_left
from zraft.faults.calls.call import LeasedKey, ProgramCall
from zraft.faults.calls.injections import Injection
from zraft.faults.calls.records import RecordWriter, read_calls
from zraft.system.processes import read_stat
from zraft.testing.live.run import holders, pauses
from zraft.testing.live.run.pauses import FIRST_CALLS, IDLE_MS, Pauser, ProgramPauses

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
    monkeypatch.setattr(holders, "clock", fake)
    return world


def pauses_in(world, seed=1, only=None):
    pauser = Pauser(world.announced.append)
    plan = ProgramPauses(seed, lambda: world.calls, pauser, only)

    def step(pid):
        pauser.resume_due() if not pauser.is_free else plan.step(pid)

    return SimpleNamespace(step=step, close=pauser.close, done=pauser.done, struck=plan.struck)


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


def test_a_shrunk_plan_leaves_other_pauses_out(command, world):
    fault = pauses_in(world, only=[Injection("pause-program", 1)])
    world.calls = 10**6
    for _ in range(10):
        fault.step(command[0])
        world.now_ms += pauses.LONGEST_MS[-1]
    assert (fault.struck, len(fault.done)) == ([Injection("pause-program", 1)], 1)


class Election:
    """A store with one election under `pause-holder`. Each leader is the process `pid`."""

    def __init__(self, directory, world, pid, only=None):
        self.directory, self.world, self.pid, self.lease = directory, world, pid, 0x100
        self.pauser = Pauser(world.announced.append)
        self.is_out = False
        self.fault = holders.HolderPauses(
            1, directory, self, self.pauser, lambda: self.is_out, only
        )
        self.elect()

    def elect(self):
        self.lease += 1
        call = ProgramCall(api="etcd", client=f"pid {self.pid}", name="campaign", is_write=True)
        call.leased = self.current_holder(None)
        RecordWriter(self.directory, "n1", "etcd").write(call)

    def current_holder(self, _earlier):
        return LeasedKey(b"biller/%x" % self.lease, self.lease)

    def revoke(self, _lease):
        self.world.announced.append("revoked")
        self.elect()
        return 9

    def run(self, command_pid, duration_ms):
        for _ in range(duration_ms // 100):
            self.world.now_ms += 100
            self.pauser.resume_due()
            self.fault.step(command_pid)


def test_a_steady_holder_is_paused_before_its_lease_ends(command, world, tmp_path):
    (shell, child), election = command, Election(tmp_path, world, command[1])
    election.run(shell, 1_500)
    wait_for(child, stopped=True)
    election.pauser.close()
    election.run(shell, 60_000)
    assert world.announced == [child, "revoked", 0]
    record = read_calls(tmp_path)[0][-1]
    assert (record.fault, record.ended.key) == ("pause-holder", "biller/101")


def test_a_holder_outside_the_command_only_loses_its_lease(command, world, tmp_path):
    shell, child = command
    Election(tmp_path, world, shell).run(child, 1_500)
    assert world.announced == ["revoked"]


def test_holders_that_take_turns_are_spared(command, world, tmp_path):
    election = Election(tmp_path, world, command[1])
    for _ in range(20):
        election.run(command[0], 500)
        election.elect()
    assert world.announced == []


def test_a_holder_that_an_outage_keeps_from_leaving_is_spared(command, world, tmp_path):
    election = Election(tmp_path, world, command[1])
    for is_out, duration_ms in (False, 300), (True, 8_000), (False, 100):
        election.is_out = is_out
        election.run(command[0], duration_ms)
    assert world.announced == []
    election.run(command[0], 100)
    election.pauser.close()
    assert "revoked" in world.announced


def test_strikes_of_a_holder_become_rare_and_can_be_repeated_alone(command, world, tmp_path):
    def struck(only):
        election = Election(tmp_path, world, command[1], only)
        election.run(command[0], 60_000)
        election.pauser.close()
        return election.fault.struck

    assert 4 <= len(all_of_them := struck(None)) <= 7
    assert struck(all_of_them[2:3]) == all_of_them[2:3]
