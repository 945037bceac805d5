"""The background thread of a blocking client, for work that runs between its calls.

A lease has to be renewed while your program computes, and a cache has to receive changes. That is
the same work as in the asyncio client, so it is the same code: the thread runs an event loop with
an `AsyncClient` of its own. The two threads share no socket.

    your thread     client.run_in_background(work) ──▶ Job.cancel()          close()
                                │                            │                  │
    this thread     AsyncClient.run_in_background(work)      ▼                  ▼

It starts with the first work, and blocks all signals, so that your thread gets them. It ends with
`close`, or when neither the client nor a job is referenced any more. At exit it runs to the very
end, since the program's `atexit` handlers may still hold locks. A fork has a copy of this object
but no thread, so there it does nothing, and the client makes another.
"""

import asyncio
import select
import selectors
import sys
import warnings
import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from zraft import clock
from zraft.client.aio.client import AsyncClient
from zraft.client.net.discovery import DiscoveredCluster
from zraft.client.recipes.keepalive import Job, Work
from zraft.client.net.forks import is_uwsgi_master
from zraft.client.net.threads import Process, original, start_thread
from zraft.errors import ControlError

JOIN_S = 5.0  # a signal handler may have interrupted the holder of a lock that the thread needs


class Background:
    """Runs work in a thread, with a client that nothing else uses."""

    def __init__(
        self, found: DiscoveredCluster | Callable[[], DiscoveredCluster], timeout: float
    ) -> None:
        """Start the thread, or raise ControlError. A function finds the cluster when it is used."""
        if is_uwsgi_master():
            warnings.warn(
                "a lock, lease or job starts a thread in uWSGI's master, which can hang workers"
                " and crash a reload; start it in a worker, or pass --lazy-apps",
                RuntimeWarning,
                stacklevel=1,
            )
        if isinstance(found, DiscoveredCluster):
            client = AsyncClient(timeout=timeout, found=found)
        else:
            client = AsyncClient(timeout=timeout, environ={}, lazy=True)
            client._find = found
        self._worker = worker = _Worker(client)
        try:
            self._join = start_thread("zraft-background", worker.run)
        except ControlError:
            worker.discard()
            raise
        weakref.finalize(self, worker.stop).atexit = False  # it never waits: any thread may collect

    def start(self, work: Work) -> Job:
        """Start work in the thread."""
        started: list[Job] = []
        self._worker.call_soon(partial(self._worker.start, work, started))
        return _Job(self, partial(self._worker.call_soon, partial(self._worker.cancel, started)))

    def close(self) -> None:
        """Cancel all work, and stop the thread."""
        self._worker.stop()
        if self._worker.can_be_joined():
            self._join(JOIN_S)


class _Job:
    """Work in the thread. It keeps the thread alive, even if the client is not referenced."""

    def __init__(self, background: Background, cancel: Callable[[], None]) -> None:
        self._background = background
        self._cancel = cancel

    def cancel(self) -> None:
        self._cancel()


class _Worker:
    """The event loop. It shares no lock with its callers, which may be greenlets."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self._process = Process.current
        self._loop = _Loop(_PollSelector())
        self._stopping = asyncio.Event()
        self._get_ident = original("_thread", "get_ident")
        self._thread = 0

    def run(self) -> None:
        self._thread = self._get_ident()
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._serve())

    async def _serve(self) -> None:
        async with self._client:
            await self._stopping.wait()

    def call_soon(self, callback: Callable[[], object]) -> None:
        """Have the thread call something, unless it has ended or this is a fork."""
        if self._process is Process.current:
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(callback)

    def start(self, work: Work, started: list[Job]) -> None:
        started.append(self._client.run_in_background(work))

    def cancel(self, started: list[Job]) -> None:
        for job in started:
            self._loop.call_soon(job.cancel)  # after its first step, so that its `finally` runs

    def stop(self) -> None:
        self.call_soon(self._stopping.set)

    def discard(self) -> None:
        """Close what the thread would have closed."""
        self._client._abort()
        self._loop.close()

    def can_be_joined(self) -> bool:
        """Return False in a fork, in the thread itself, and while the thread cannot go on."""
        is_other = self._process is Process.current and self._thread != self._get_ident()
        return is_other and not (sys.is_finalizing() or Process.lock._is_owned())


class _Loop(asyncio.SelectorEventLoop):
    """A loop on the clock by which leases age, which a program's tests do not freeze."""

    def time(self) -> float:
        return clock.now_ns() / 1e9


class _PollSelector(selectors.SelectSelector):
    """Waits with the real poll(2).

    gevent and eventlet replace the standard selectors by ones that switch greenlets. And a fork
    would share an epoll object, and change it for its parent when it drops its copy of the loop.
    """

    def __init__(self) -> None:
        super().__init__()
        self._make_poll = original("select", "poll")

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        keys, poll = self.get_map(), self._make_poll()
        for descriptor in keys:
            poll.register(descriptor, select.POLLIN)  # this loop never waits to write
        ready = poll.poll(None if timeout is None else max(0, 1000 * timeout))
        return [(keys[descriptor], selectors.EVENT_READ) for descriptor, _ in ready]
