"""Threads that take turns at polling a client's sockets: the leader/followers pattern.

The first thread that waits polls for all. The others sleep, each on a lock of its own, so a reply
wakes only the thread that it is for. When the polling thread leaves, for whatever reason, it wakes
the oldest sleeper as its heir. An heir that does not need its turn passes it on.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from zraft import clock
from zraft.client.engine.pending import Inbox
from zraft.client.engine.timers import NEVER_MS
from zraft.client.net.polling import Poller
from zraft.client.net.threads import Process, original


class PollLeader:
    """The threads that share one poller. `mutex` is that of their driver."""

    def __init__(self, mutex: Any, poller: Poller) -> None:
        self._mutex = mutex
        self._poller = poller
        self._process = Process.current
        self._make_lock = original("_thread", "allocate_lock")
        self._inside: dict[object, None] = {}  # the callers that are in `wait`
        self._sleepers: dict[object, Any] = {}  # callers and their locks, the oldest first
        self._leader: object = None
        self._heir: object = None

    def is_inside(self, caller: object) -> bool:
        """Return whether a caller is in `wait`, which it must not enter a second time."""
        return caller in self._inside

    def wait(
        self,
        caller: object,
        inbox: Inbox[Any],
        until_ms: int,
        poll: Callable[[Inbox[Any], Poller, int], None],
    ) -> None:
        """Sleep until the inbox is filled or until `until_ms`; `poll` instead if no thread does."""
        try:
            self._inside[caller] = None
            while not inbox:
                with self._mutex:
                    if inbox:
                        return
                    if self._leader is None:
                        self._leader = caller
                        break
                    alarm = self._make_lock()
                    alarm.acquire()
                    self._sleepers[caller] = alarm
                    inbox.wake = partial(self._wake, caller)
                    self._poller.wake()  # to send what this thread has submitted
                wait_s = -1 if until_ms == NEVER_MS else max(0, until_ms - clock.now_ms()) / 1000
                if not alarm.acquire(timeout=wait_s):
                    return
            else:
                return
            poll(inbox, self._poller, until_ms)
        finally:
            if caller in self._sleepers or caller is self._leader or caller is self._heir:
                self._leave(caller)
            del self._inside[caller]

    def wake_all(self) -> None:
        """Have every sleeper look at its inbox. Hold the mutex."""
        for caller in [*self._sleepers]:
            self._wake(caller)

    def _wake(self, caller: object) -> None:
        if caller in self._sleepers:
            alarm = self._sleepers[caller]
            del self._sleepers[caller]  # not `pop`: a signal handler could raise after it
            alarm.release()

    def _leave(self, caller: object) -> None:
        if not self._process.is_current[0]:  # a fork may have copied the mutex while held
            return
        with self._mutex:
            self._sleepers.pop(caller, None)
            if caller is self._leader:
                self._leader = None
            if self._leader is None:
                self._heir = next(iter(self._sleepers), None)
                self._wake(self._heir)
            elif caller is self._heir:
                self._heir = None
