"""The fault that pauses a process of the command under test, as a long garbage collection would.

A pause begins after a planned number of calls. The distances grow, and so do the longest pauses:
a short run keeps its time for other faults, and a long one gets pauses that outlast usual leases.
"""

import os
from collections.abc import Callable, Collection
from contextlib import suppress

import psutil

from zraft import clock
from zraft.faults.calls.injections import Injection
from zraft.system.portable import read_name
from zraft.system.processes import has_sockets
from zraft.testing.live.faults.nemesis import PAUSE_PROGRAM
from zraft.testing.live.faults.target import InjectedFault
from zraft.testing.rng import RandomStream

FIRST_CALLS = 100
MOST_CALLS = 3_200  # the least distance between two pauses doubles up to this
LONGEST_MS = (1_000, 2_000, 4_000, 8_000, 16_000)  # of the first pause, the second, …
IDLE_MS = 4_000  # without a call; then a pause is due too, because a lock's holder may be at work


class Pauser:
    """Stops one process at a time, and lets it continue. It never waits."""

    def __init__(self, announce: Callable[[int], None]) -> None:
        """`announce` gets a pid before it is stopped, and 0 once it has continued."""
        self.done: list[InjectedFault] = []
        self._announce = announce
        self._is_over = False
        self._paused: tuple[psutil.Process, InjectedFault] | None = None

    @property
    def is_free(self) -> bool:
        """Whether a pause may begin."""
        return self._paused is None and not self._is_over

    def pause_descendant(self, command_pid: int, pid: int, kind: str, for_ms: int) -> bool:
        """Stop a process if it runs, and is the command or descends from it; return if it did."""
        with suppress(psutil.Error):  # it has just ended
            for process in _running(psutil.Process(command_pid)):
                if process.pid == pid:
                    what = f"pause pid {pid} ({read_name(pid)}) for {for_ms}ms"
                    self._announce(pid)
                    process.suspend()  # psutil checks that the pid still is this process
                    times = clock.monotonic_ns(), clock.now_ms() + for_ms
                    self._paused = process, InjectedFault(kind, [], what, *times)
                    return True
        return False

    def resume_due(self) -> None:
        """End the current pause, if its time is up."""
        if self._paused is None or not (
            self._is_over or clock.now_ms() >= self._paused[1].until_ms
        ):
            return
        (process, fault), self._paused = self._paused, None
        with suppress(psutil.Error):  # it was killed meanwhile
            process.resume()
        self._announce(0)
        self.done.append(fault)

    def close(self) -> None:
        """End the current pause at once, and begin no other."""
        self._is_over = True
        self.resume_due()


class ProgramPauses:
    """Begins the pauses of a seed."""

    def __init__(
        self,
        seed: int,
        count_calls: Callable[[], int],
        pauser: Pauser,
        only: Collection[Injection] | None = None,
    ) -> None:
        """With `only`, other pauses are left out."""
        self.struck: list[Injection] = []
        self._seed = seed
        self._count_calls = count_calls
        self._pauser = pauser
        self._only = only
        self._calls, self._called_ms = 0, clock.now_ms()
        self._due_calls = 0
        self._plan(0)

    def step(self, command_pid: int) -> None:
        """Begin a pause, if that is due."""
        calls, now_ms, is_free = self._count_calls(), clock.now_ms(), self._pauser.is_free
        if calls != self._calls or not is_free:
            self._calls, self._called_ms = calls, now_ms
        if is_free and (calls >= self._due_calls or now_ms - self._called_ms >= IDLE_MS):
            if self._only is None or self._next in self._only:
                if not self._pause(command_pid):
                    return  # the next step chooses again
                self.struck.append(self._next)
            self._called_ms = now_ms
            self._plan(self._next.number + 1)

    def _plan(self, number: int) -> None:
        stream = RandomStream(self._seed, f"pause {number}")
        least = min(FIRST_CALLS << number, MOST_CALLS)
        longest_ms = LONGEST_MS[min(number, len(LONGEST_MS) - 1)]
        self._next = Injection(PAUSE_PROGRAM, number)
        self._due_calls += stream.between(least, 2 * least)
        self._for_ms = stream.between(longest_ms // 4, longest_ms)
        self._choice = stream.random()

    def _pause(self, command_pid: int) -> bool:
        with suppress(psutil.Error):  # it has just ended
            if candidates := _candidates(psutil.Process(command_pid)):
                pid = candidates[int(self._choice * len(candidates))].pid
                return self._pauser.pause_descendant(command_pid, pid, PAUSE_PROGRAM, self._for_ms)
        return False


def _candidates(command: psutil.Process) -> list[psutil.Process]:
    """Return the running processes that have a socket; failing that, those without children.

    So a test binary is preferred to the shell or build tool that waits for it.
    """
    running = _running(command)
    leaves = [process for process in running if process.pid not in running.values()]
    return [process for process in running if has_sockets(process.pid, 1)] or leaves


def _running(command: psutil.Process) -> dict[psutil.Process, int]:
    """Return those of the command and its descendants that can be paused, with their parents."""
    running = {}
    for process in sorted([command, *command.children(recursive=True)], key=lambda one: one.pid):
        with suppress(psutil.Error):
            is_ours = process.uids().real == os.getuid()
            if is_ours and process.status() not in {"stopped", "tracing-stop", "zombie"}:
                running[process] = process.ppid()
    return running
