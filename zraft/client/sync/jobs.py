"""`election.in_background` of the blocking client: a job in a thread of its own."""

from __future__ import annotations

import atexit
import inspect
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Self

from zraft.client.recipes.job_log import JobLog
from zraft.client.sync.leases import END_TIMEOUT_S
from zraft.client.sync.prefixes import Blocked, Wait
from zraft.client.sync.requests import JOB_NAME
from zraft.client.net.redirection import job_origin
from zraft.client.net.threads import Process, make_event
from zraft.errors import ControlError, RequestError

if TYPE_CHECKING:
    from zraft.client.sync.elections import Election

EXIT_TIMEOUT_S = 2.0  # for the work to return when the program exits


class LeaderJob:
    """Work that runs whenever this process leads an election; see `Election.in_background`."""

    def __init__(self, election: Election, work: Callable[[Election], object]) -> None:
        if inspect.iscoroutinefunction(work):
            raise TypeError("a blocking client cannot run an `async def`: use zraft.AsyncClient")
        self._election = election
        self._client = election._client
        self._work = work
        self._redirection = self._client._redirection
        self._log = JobLog(election._title)
        self._process = Process.current
        self._stopping = make_event()
        self._is_working = False
        # An ordinary thread, or a greenlet where the program has patched them: it runs its code.
        name = f"{JOB_NAME}-{election.name}"
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._stop_at_exit = partial(self._stop, EXIT_TIMEOUT_S)
        atexit.register(self._stop_at_exit)
        if self._redirection is not None:
            self._redirection.jobs.callback(self._stop_at_exit)
        self._thread.start()

    @property
    def is_running(self) -> bool:
        """Whether the job leads, or is a candidate. A fork does not inherit it."""
        return self._process is Process.current and self._thread.is_alive()

    @property
    def is_leading(self) -> bool:
        """Whether the work is running, and its leadership is not lost."""
        return self._is_working and self._election.left > 0

    @property
    def error(self) -> BaseException | None:
        """The last exception that the job has logged."""
        return self._log.error

    def stop(self, *, timeout: float | None = None) -> None:
        """Set `lost` for the work, wait until it has returned, and leave the election.

        The lease is renewed meanwhile, so no other candidate leads beside the work's last step. A
        signal handler that has interrupted a call of the client may not wait at all.

        Args:
            timeout: after this many seconds the renewals end, and this returns; see `is_running`
                then. None: wait without a limit.
        """
        if timeout is not None and self.is_running and (hold := self._election._hold()):
            hold.give_up_after(timeout)
        self._stop(timeout)

    def _stop(self, timeout: float | None) -> None:
        if not self.is_running:
            return
        self._stopping.set()
        can_wait = not self._client._holds_up_threads()
        if self._is_working:
            if hold := self._election._hold():
                hold.ask_to_stop()
        elif (lease := self._election._lease) is not None and lease._id:
            lease.lost.set()
            if can_wait and not lease._is_elsewhere:
                with suppress(RequestError, ControlError):  # then the candidate finds `lost` set
                    self._client.idempotent().kv.revoke(lease.id, timeout=END_TIMEOUT_S)
        if can_wait and self._thread is not threading.current_thread():
            self._thread.join(timeout)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def _run(self) -> None:
        job_origin.set(self._redirection)
        while True:
            error, is_lost = self._serve_term()
            if self._process is not Process.current:  # the work has forked, or this is a greenlet
                return
            if self._stopping.is_set() or self._client.is_closed:
                break
            self._stopping.wait(self._log.term_ended(error, is_lost=is_lost))
        self._log.ended(error, is_stopped=self._stopping.is_set())
        atexit.unregister(self._stop_at_exit)

    def _serve_term(self) -> tuple[BaseException | None, bool]:
        """Campaign, work and resign; return any exception, and whether the leadership was lost."""
        election, is_lost = self._election, False
        try:
            if election._enter_by(election._wait(None, keep_waiting=True), self._take_turn):
                try:
                    self._is_working = True  # first: `stop` sets its flag, then reads this one
                    if not self._stopping.is_set():
                        self._log.elected(election.token)
                        self._client.run_until(election.lost, partial(self._work, election))
                finally:
                    self._is_working, is_lost = False, election.lost.is_set()
                    election._exit()
        except BaseException as error:  # noqa: BLE001  # SystemExit would end it silently
            return error, is_lost
        return None, is_lost

    def _take_turn(self, wait: Wait) -> bool | Blocked:
        """Make one attempt; False once the job is stopped, and for a greenlet in a fork."""
        if self._stopping.is_set() or self._process is not Process.current:
            return False
        with self._log.attempt():
            found = self._election._take_turn(wait)
        if self._stopping.is_set():
            return False
        if isinstance(found, Blocked) and found.prefix is not None:
            # Watch our own key too: `stop` deletes it to end the wait.
            return found._replace(prefix=self._election._prefix)
        return found
