"""The fault that pauses a process of the command under test, as a long garbage collection would.

A pause begins after a planned number of calls. The distances grow, and so do the longest pauses:
a short run keeps its time for other faults, and a long one gets pauses that outlast usual leases.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress

import psutil

from zraft import clock
from zraft.system.portable import read_name
from zraft.system.processes import has_socket
from zraft.testing.live.faults.nemesis import PAUSE_PROGRAM
from zraft.testing.live.faults.target import InjectedFault
from zraft.testing.rng import RandomStream

FIRST_CALLS = 100
MOST_CALLS = 3_200  # the least distance between two pauses doubles up to this
LONGEST_MS = (1_000, 2_000, 4_000, 8_000, 16_000)  # of the first pause, the second, …
IDLE_MS = 4_000  # without a call; then a pause is due too, because a lock's holder may be at work


class ProgramPauses:
    """Stops one process at a time, and lets it continue. It never waits."""

    def __init__(
        self, seed: int, count_calls: Callable[[], int], announce: Callable[[int], None]
    ) -> None:
        """`announce` gets a pid before it is stopped, and 0 once it has continued."""
        self.done: list[InjectedFault] = []
        self._seed = seed
        self._count_calls = count_calls
        self._announce = announce
        self._is_over = False
        self._paused: tuple[psutil.Process, InjectedFault] | None = None
        self._calls, self._called_ms = 0, clock.now_ms()
        self._due_calls = 0
        self._plan()

    def step(self, command_pid: int) -> None:
        """Begin or end a pause, if that is due. Only the command and its descendants are paused."""
        now_ms = clock.now_ms()
        if self._paused is not None:
            if now_ms >= self._paused[1].until_ms:
                self._resume()
            return
        if (calls := self._count_calls()) != self._calls:
            self._calls, self._called_ms = calls, now_ms
        is_due = calls >= self._due_calls or now_ms - self._called_ms >= IDLE_MS
        if is_due and not self._is_over:
            with suppress(psutil.Error):  # it has just ended; the next step chooses again
                self._pause(_candidates(psutil.Process(command_pid)))

    def close(self) -> None:
        """End the current pause at once, and begin no other."""
        self._is_over = True
        self._resume()

    def _plan(self) -> None:
        number = len(self.done)
        stream = RandomStream(self._seed, f"pause {number}")
        least = min(FIRST_CALLS << number, MOST_CALLS)
        longest_ms = LONGEST_MS[min(number, len(LONGEST_MS) - 1)]
        self._due_calls += stream.between(least, 2 * least)
        self._for_ms = stream.between(longest_ms // 4, longest_ms)
        self._choice = stream.random()

    def _pause(self, candidates: list[psutil.Process]) -> None:
        if not candidates:
            return
        process = candidates[int(self._choice * len(candidates))]
        fault = InjectedFault(
            kind=PAUSE_PROGRAM,
            nodes=[],
            what=f"pause pid {process.pid} ({read_name(process.pid)}) for {self._for_ms}ms",
            began_ns=clock.monotonic_ns(),
            until_ms=clock.now_ms() + self._for_ms,
        )
        self._announce(process.pid)
        process.suspend()  # psutil checks that the pid still is this process
        self._paused = process, fault

    def _resume(self) -> None:
        if self._paused is None:
            return
        (process, fault), self._paused = self._paused, None
        with suppress(psutil.Error):  # it was killed meanwhile
            process.resume()
        self._announce(0)
        self.done.append(fault)
        self._called_ms = clock.now_ms()
        self._plan()


def _candidates(command: psutil.Process) -> list[psutil.Process]:
    """Return the running processes that have a socket; failing that, those without children.

    So a test binary is preferred to the shell or build tool that waits for it.
    """
    running: dict[psutil.Process, int] = {}  # with their parents
    for process in sorted([command, *command.children(recursive=True)], key=lambda one: one.pid):
        with suppress(psutil.Error):
            is_ours = process.uids().real == os.getuid()
            if is_ours and process.status() not in {"stopped", "tracing-stop", "zombie"}:
                running[process] = process.ppid()
    leaves = [process for process in running if process.pid not in running.values()]
    return [process for process in running if has_socket(process.pid)] or leaves
