"""The calls that are running, so that they can be ended: at their deadline, or for a stop.

All calls share one timer, so that a deadline costs a fast-path call next to nothing.
"""

import asyncio
from math import inf

from zraft import clock
from zraft.etcd.http.connection import Cancellable
from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.errors import DEADLINE_EXCEEDED, STOPPED, RpcError, Status

SWEEP_MS = 20  # at least, between two looks at all calls


class RunningCalls:
    """Ends a call by cancelling what serves it, which then asks `reason` for its status."""

    def __init__(self) -> None:
        self._tasks: dict[Call, Cancellable] = {}
        self._long: set[Call] = set()
        self._overdue: set[Call] = set()
        self._reasons: dict[Call, Status] = {}
        self._is_stopping = False
        self._timer: asyncio.TimerHandle | None = None
        self._sweep_ms: float = inf

    def add(self, call: Call, task: Cancellable, *, is_long: bool) -> None:
        """Register a call. A long one may last indefinitely: RpcError if the gateway stops."""
        if is_long:
            if self._is_stopping:
                raise RpcError(*STOPPED)
            self._long.add(call)
        self._tasks[call] = task
        if call.ends_ms < self._sweep_ms:
            self._sweep_at(call.ends_ms)

    def remove(self, call: Call) -> None:
        """Forget a call that has ended."""
        self._tasks.pop(call, None)
        self._long.discard(call)
        self._reasons.pop(call, None)

    def reason(self, call: Call) -> Status | None:
        """Return why a call was cancelled here, if it was."""
        return self._reasons.get(call)

    def stop(self) -> None:
        """End the long calls, and refuse new ones. The others run to their end."""
        self._is_stopping = True
        for call in self._long:
            self.end(call, STOPPED)

    def end(self, call: Call, status: Status) -> None:
        """End a running call with this status, unless it has one already."""
        if call not in self._reasons:
            self._reasons[call] = status
            self._tasks[call].cancel()

    def _sweep_at(self, time_ms: float) -> None:
        now_ms = clock.now_ms()
        time_ms = max(time_ms, now_ms + SWEEP_MS)
        if time_ms < self._sweep_ms:
            if self._timer is not None:
                self._timer.cancel()
            loop, self._sweep_ms = asyncio.get_running_loop(), time_ms
            self._timer = loop.call_later((time_ms - now_ms) / 1000, self._sweep)

    def _sweep(self) -> None:
        """End the calls that were already overdue at the last sweep.

        That leaves them time to report a timeout of their own, which may say more: that a write
        was certainly not applied.
        """
        now_ms, self._sweep_ms = clock.now_ms(), inf
        for call in self._overdue & self._tasks.keys():
            self.end(call, DEADLINE_EXCEEDED)
        self._overdue = {call for call in self._tasks if call.ends_ms <= now_ms}
        self._sweep_at(min((call.ends_ms for call in self._tasks), default=inf))
