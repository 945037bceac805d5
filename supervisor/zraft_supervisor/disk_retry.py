"""Retrying writes of the supervisor's state while the disk fails.

The supervisor signals and starts nothing before its state is durable. So a node that exited stays
down, and is restarted once the write succeeds. Meanwhile the supervisor answers requests
immediately, and does everything else once a second. A request that needs a write is refused and
makes this supervisor exit: a refused request must not take effect later.
"""

from collections.abc import Callable, Iterable

import zmq

from zraft import clock
from zraft.errors import StorageError
from zraft.events.writer import Telemetry

RETRY_MS = 1_000


class DiskRetry:
    """Runs the part of the loop that writes state, and schedules a retry when a write fails."""

    def __init__(self, telemetry: Telemetry, sources: Iterable[zmq.Socket[bytes] | int]) -> None:
        """`poll` wakes up for `sources` while a retry is pending."""
        self._telemetry = telemetry
        self._sources = [*sources]
        self._retry_ms: int | None = None
        self._since_ms = 0
        self._reason = ""

    @property
    def retrying(self) -> bool:
        """Whether the last write failed."""
        return self._retry_ms is not None

    def poll(self, more: Iterable[zmq.Socket[bytes]] = ()) -> None:
        """Wait for a request, a signal, one of `more` sockets, or the time of the next attempt."""
        assert self._retry_ms is not None
        poller = zmq.Poller()
        for source in (*self._sources, *more):
            poller.register(source, zmq.POLLIN)
        poller.poll(max(0, self._retry_ms - clock.now_ms()))

    def attempt(self, work: Callable[[], None], *, urgent: bool) -> bool:
        """Run `work` and return whether it succeeded. After a disk error, schedule a retry.

        Raises:
            StorageError: a write failed while a request is waiting for it (`urgent`).
        """
        try:
            work()
        except StorageError as error:
            if urgent:
                raise
            now_ms = clock.now_ms()
            self._since_ms = self._since_ms if self.retrying else now_ms
            self._retry_ms, self._reason = now_ms + RETRY_MS, error.why or error.what
            return False
        if self.retrying:  # reported only now, because the event log is on the same disk
            elapsed_ms = clock.now_ms() - self._since_ms
            self._telemetry.emit("supervisor.stuck", reason=self._reason, elapsed_ms=elapsed_ms)
            self._retry_ms = None
        return True
