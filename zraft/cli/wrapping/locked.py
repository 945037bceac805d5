"""Supervision of the command of `zraft lock` and `zraft elect` while the lock is held.

A command cannot check whether the lock is still held, so it must end before another client can
acquire the lock. If renewals fail, it is stopped in two steps:

    renewed ────────────────▶ a third of the ttl is left ──────▶ lost
                              SIGTERM: graceful shutdown         SIGKILL

While the command runs, zraft blocks signals and reads them one by one: only then does the kernel
report whether a signal came from the terminal, and so has reached the command already.
"""

import os
import signal
from collections.abc import Callable, Sequence
from functools import partial

from zraft import clock
from zraft.advice import suggest
from zraft.errors import LockLost
from zraft.system.child import Child, ExitStatus
from zraft.system.commands import Received, receive_signal
from zraft.text import printable
lazy from zraft.cli.wrapping.renewer import delegate_renewal
lazy from zraft.client.sync.locks import Lock

ENDING = frozenset({signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT})
SUSPENDING = frozenset({signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU})
FOR_THE_GROUP = ENDING | SUSPENDING | {signal.SIGCONT, signal.SIGWINCH}
"""These go to all processes of the command; the others only to the one that zraft started."""
HANDLED_SIGNALS = signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}
POLL_S = 0.1  # to notice a lost lock; also, timers stop while a machine is suspended


def run_while_held(
    cluster: str, program: Sequence[str], lock: Lock, tell: Callable[[str], None]
) -> ExitStatus:
    """Run a command, and stop it before the lock expires.

    Raises:
        LockLost: it had to be stopped.
    """
    variables = {b"ZRAFT_LOCK_TOKEN": b"%d" % lock.token, b"ZRAFT_LOCK_KEY": lock.key}
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, HANDLED_SIGNALS)
    try:
        child = Child(program, variables, mask)
        try:
            return _Supervision(cluster, lock, child, tell).wait()
        finally:
            child.close()
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        for number in signal.sigpending() - {signal.SIGTERM, signal.SIGINT}:
            signal.sigwait({number})  # too late for the command, or zraft's own timer
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


class _Supervision:
    """Forwards signals to a command, and stops it before its lock expires."""

    def __init__(self, cluster: str, lock: Lock, child: Child, tell: Callable[[str], None]) -> None:
        self._cluster = cluster
        self._tell = tell
        self._lock = lock
        self._child = child
        self._is_stopping = False
        self._is_terminating = False
        self._saw_ctrl_c = False
        self._suspend_with = 0  # the signal that asked for it
        self._grace_until_ms = 0

    def wait(self) -> ExitStatus:
        """Wait until the command has ended."""
        child = self._child
        while (code := child.poll()) is None:
            wait_s = self._enforce_lock()
            if self._suspend_with and child.is_suspended and not self._is_stopping:
                self._suspend()
                continue
            # Not sigtimedwait: after SIGSTOP and SIGCONT, Python's may return an unset result.
            signal.setitimer(signal.ITIMER_REAL, min(POLL_S, max(0.005, wait_s)))
            self._forward(receive_signal(HANDLED_SIGNALS))
        while late := signal.sigpending() & ENDING:  # Ctrl-C may have reached the command first
            self._forward(receive_signal(late))
        if not self._is_stopping and self._lock.left:
            by_ctrl_c = self._saw_ctrl_c and code == -signal.SIGINT
            return ExitStatus(code if code >= 0 else 128 - code, by_ctrl_c)
        child.kill()  # what is left of its group
        self._lock.lost.set()  # some of the ttl may be left, but this turn is over
        lost = LockLost(
            f"the command was stopped, because {title_of(self._lock)} could not be renewed",
            why="no node that has a leader was reached in time, this machine was suspended, or"
            " another client removed its key or lease",
            try_=(suggest("cluster status"), "use a longer --ttl to survive longer outages"),
        )
        if self._is_terminating and self._lock.kind == "election":
            raise SystemExit(lost.exit_code)  # after LockLost, a candidate would run again
        raise lost

    def _enforce_lock(self) -> float:
        """Stop the command if the lock runs out; return the seconds until the next step."""
        left_s = self._lock.left
        grace_s = (self._grace_until_ms - clock.now_ms()) / 1000
        spare_s = min(left_s, max(left_s - self._lock.ttl / 3, grace_s))
        if not left_s:
            self._child.kill()
        if spare_s <= 0 and not self._is_stopping:
            self._is_stopping = True
            self._child.send_all(signal.SIGTERM)
            self._tell(f"{title_of(self._lock)} cannot be renewed: stopping")
        return left_s if self._is_stopping else spare_s

    def _forward(self, received: Received) -> None:
        number, is_from_kernel = received.number, received.is_from_kernel
        is_own = received.is_from_self or (number == signal.SIGALRM and is_from_kernel)
        if is_own or number == signal.SIGCHLD:
            return
        self._is_terminating |= number in {signal.SIGTERM, signal.SIGINT}
        self._saw_ctrl_c |= number == signal.SIGINT and is_from_kernel
        if number in SUSPENDING:
            self._suspend_with = number
        elif number == signal.SIGCONT:
            # zraft was paused, so a renewal is overdue. That is no outage: allow time for it.
            self._suspend_with = 0
            self._grace_until_ms = clock.now_ms() + round(1000 * self._lock.left / 2)
        # A terminal signals the whole group, except when it hangs up: then the session's leader.
        is_hangup = number in {signal.SIGHUP, signal.SIGCONT} and os.getsid(0) == os.getpid()
        if is_from_kernel and self._child.shares_group and not is_hangup:
            return
        if number in FOR_THE_GROUP:
            self._child.send_all(number)
        else:
            self._child.send(number)

    def _suspend(self) -> None:
        """Stop as the command has, so that the shell notices, and continue both afterwards."""
        stop, self._suspend_with = partial(_stop_self, self._suspend_with), 0
        if not delegate_renewal(self._cluster, self._lock, self._child.processes(), stop):
            self._tell(f"{title_of(self._lock)} would be lost in a pause: the command continues")
        if self._lock.left:
            self._child.send_all(signal.SIGCONT)


def _stop_self(number: int) -> None:
    """Stop by a blocked signal, unless SIGCONT has come meanwhile; return when continued."""
    if signal.SIGCONT in signal.sigpending():
        return
    handler = signal.signal(number, signal.SIG_DFL)
    os.kill(os.getpid(), number)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {number})
    signal.pthread_sigmask(signal.SIG_BLOCK, {number})
    signal.signal(number, handler)


def title_of(lock: Lock) -> str:
    """Return what a message calls a lock or an election."""
    return f'the {lock.kind} "{printable(lock.name)}"'
