"""The command of `zraft run`: waiting for it, forwarding signals, injecting faults meanwhile."""

import os
import signal
from collections.abc import Callable, Mapping, Sequence
from typing import IO, NamedTuple

from zraft import clock
from zraft.errors import ZraftError
from zraft.inputs.units import format_ms
from zraft.system.child import Child, ExitStatus
from zraft.system.commands import Received, receive_signal
from zraft.system.processes import read_stat
from zraft.system.reaper import GRACE_S, Reaper
from zraft.testing.live.run.program import ProgramFaults
from zraft.text import printable

POLL_MS = 50  # for the end of leftover processes
EXIT_HUNG = 124  # as from timeout(1)


class Unattended(NamedTuple):
    """Where the output of a run goes, and after how long its command is ended."""

    output: IO[bytes]
    limit_ms: int


def run_under_faults(
    program: Sequence[str],
    variables: Mapping[str, str],
    faults: ProgramFaults,
    reaper: Reaper,
    warn: Callable[[str], None],
    *,
    ends_leftovers: bool,
    unattended: Unattended | None = None,
) -> tuple[ExitStatus, bool]:
    """Run the command to its end; return how it ended, and whether zraft was told to stop.

    If a fault cannot be injected, the command goes on without faults. With `ends_leftovers`, no
    process that it has left in the background lives on, to keep a port or a file from the next run.
    """
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, _Waiter.SIGNALS)
    try:
        encoded = {os.fsencode(name): os.fsencode(value) for name, value in variables.items()}
        child = Child(program, encoded, mask, unattended.output if unattended else None)
        try:
            reaper.note_command(child.pid)
            waiter = _Waiter(child, faults.stop_pausing, unattended)
            try:
                while waiter.wait(faults.next_step_ms()) is None:
                    faults.step(child.pid)
                faults.undo_all()
            except ZraftError as error:
                warn(f"no more faults are injected: {printable(error.what)}")
            finally:
                faults.stop_pausing()
            while (ended := waiter.wait(1000)) is None:
                pass
            if ends_leftovers:
                _end_leftovers(child)
                waiter.wait(0)  # for a Ctrl-C that came meanwhile
            return ended, waiter.is_interrupted
        finally:
            child.close()
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        for number in signal.sigpending() & _Waiter.SIGNALS:
            signal.sigwait({number})  # too late for the command, and zraft is about to end
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _end_leftovers(child: Child) -> None:
    child.send_all(signal.SIGTERM)
    end_ms = clock.now_ms() + GRACE_S * 1000
    while any(map(_is_running, child.processes())) and clock.now_ms() < end_ms:
        clock.pause(POLL_MS)
    child.kill()


def _is_running(pid: int) -> bool:
    return (stat := read_stat(pid)) is not None and not stat.ended


class _Waiter:
    """Waits for a command, and forwards signals to it. `SIGNALS` must be blocked."""

    FOR_THE_GROUP = frozenset({signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT})
    FOR_THE_COMMAND = frozenset({signal.SIGUSR1, signal.SIGUSR2})
    SIGNALS = FOR_THE_GROUP | FOR_THE_COMMAND | {signal.SIGCHLD, signal.SIGALRM}

    def __init__(
        self, child: Child, on_interrupt: Callable[[], None], unattended: Unattended | None
    ) -> None:
        """`on_interrupt` is called before a signal that asks the command to end is forwarded."""
        self._on_interrupt = on_interrupt
        self.is_interrupted = False
        self._child = child
        self._saw_ctrl_c = False
        self._unattended = unattended
        self._began_ms = clock.now_ms()
        self._has_hung = False

    def wait(self, duration_ms: int) -> ExitStatus | None:
        """Return how the command ended, or None if it still runs after `duration_ms`."""
        end_ms = clock.now_ms() + duration_ms
        while (code := self._child.poll()) is None:
            if (left_ms := end_ms - clock.now_ms()) <= 0:
                self._end_if_hung()
                return None
            # Not sigtimedwait: after SIGSTOP and SIGCONT, Python's may return an unset result.
            signal.setitimer(signal.ITIMER_REAL, left_ms / 1000)
            self._forward(receive_signal(self.SIGNALS))
        while late := signal.sigpending() & self.FOR_THE_GROUP:  # the command got Ctrl-C first
            self._forward(receive_signal(late))
        if self._has_hung:
            return ExitStatus(EXIT_HUNG)
        by_ctrl_c = self._saw_ctrl_c and code == -signal.SIGINT
        return ExitStatus(code if code >= 0 else 128 - code, by_ctrl_c)

    def _end_if_hung(self) -> None:
        if self._unattended is None or self._has_hung:
            return
        output, limit_ms = self._unattended
        if clock.now_ms() - self._began_ms >= limit_ms:
            self._has_hung = True
            _end_leftovers(self._child)
            text = f"the command seemed to hang, and was ended after {format_ms(limit_ms)}"
            os.write(output.fileno(), f"\nzraft run: {text}\n".encode())

    def _forward(self, received: Received) -> None:
        number, is_from_terminal = received.number, received.is_from_kernel
        self._saw_ctrl_c |= number == signal.SIGINT and is_from_terminal
        if number in self.FOR_THE_GROUP:
            self.is_interrupted = True
            self._on_interrupt()
        # A terminal signals the whole group, except when it hangs up: then the session's leader.
        is_hangup = number == signal.SIGHUP and os.getsid(0) == os.getpid()
        if is_from_terminal and self._child.shares_group and not is_hangup:
            return
        if number in self.FOR_THE_GROUP:
            self._child.send_all(number)
        elif number in self.FOR_THE_COMMAND:
            self._child.send(number)
