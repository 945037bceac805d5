"""The blocking client: a thin shell that gives `ClientCore` sockets and a clock.

It owns a ZeroMQ context and the sockets of `zraft.client.sockets`. A call sends what there is to
send, waits for the first thing that happens, takes it in, and repeats that until its request has
ended. Nothing happens between two calls, unless you hold a lease: then `background` renews it.

A client belongs to the thread and the process that made it.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from threading import Event, get_ident
from types import TracebackType
from typing import TYPE_CHECKING, Any

import zmq

from zraft import clock
from zraft.api import Consistency, Flag
from zraft.client.arguments import to_timeout_ms
from zraft.request_ids import UNNAMED, Name
from zraft.client.pending import Finished
from zraft.client.results import CallResult, call_result
from zraft.client.sessions import ClientSession
from zraft.client.sockets import FRAMES_PER_TURN, Connection, Process, Sockets, make_core
from zraft.client.sync.requests import Requests, Result
from zraft.errors import ControlError

if TYPE_CHECKING:
    from zraft.client.keeping import Job, Work
    from zraft.client.sync.background import Background


class Client(Requests):
    """A client of one cluster, for one thread.

        with zraft.Client() as client:
            client.kv.put("x", "1")

    Args:
        cluster: the name of a cluster of this user and host; default `$ZRAFT_CLUSTER`, then
            `default`. A text with `://` in it is taken for `endpoints`.
        endpoints: the client endpoints of the nodes instead (ipc://PATH), as a list or separated by
            commas. The
            client learns the cluster's id from the first answer; until then its requests carry
            eight zero bytes, which any cluster accepts. Nodes are then named by their endpoints.
        timeout: how long a request may take if a call does not say otherwise, in seconds.
        environ: instead of the process's environment.

    Raises:
        NotRunning: there is no such cluster.
        ControlError: an endpoint or name is malformed.
        ConfigError: the nodes are reached over tcp, and keys are missing.
    """

    def __init__(
        self,
        cluster: str | None = None,
        *,
        endpoints: str | Sequence[str] | None = None,
        timeout: float = 5.0,
        environ: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__()
        self.core, reach = make_core(cluster, endpoints, environ)
        self.timeout = timeout
        self._process = Process.current
        self._thread = get_ident()
        self._poller = zmq.Poller()
        self._by_socket: dict[object, tuple[Connection, bool]] = {}
        self._sockets = Sockets(self.core, reach, self._watch, self._unwatch)
        self._finished: dict[int, Finished] = {}
        self._options: dict[str, Any] = {
            "cluster": cluster,
            "endpoints": endpoints,
            "timeout": timeout,
            "environ": environ,
        }
        self._background: Background | None = None
        self._closed = False

    def __enter__(self) -> Client:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            if error is None and not self._closed and self._process is Process.current:
                self._own_session.close()  # otherwise it expires by itself
        finally:
            self.close()

    def close(self) -> None:
        """Close all connections. Requests that have not ended may still be applied."""
        if self._closed or self._process is not Process.current:
            return
        self._closed = True
        if self._background is not None:
            self._background.close()
        self._sockets.close()

    # Requests

    def call(
        self,
        body: bytes,
        consistency: Consistency,
        *,
        flags: Flag = Flag.NONE,
        timeout: float | None = None,
        at: str | None = None,
        max_staleness_ms: int = 0,
        wait_ms: int = 0,
        idempotent: bool = False,
        session: ClientSession | None = None,
        name: Name = UNNAMED,
    ) -> CallResult:
        """Send a request, wait until it ends, and return the state machine's answer.

        Arguments and errors are those of `Requests.call`.
        """
        request_id = self.submit(
            body,
            consistency,
            flags=flags,
            timeout=timeout,
            at=at,
            max_staleness_ms=max_staleness_ms,
            wait_ms=wait_ms,
            idempotent=idempotent,
            session=session,
            name=name,
        )
        try:
            self._take_in(0)  # what happened since the last call: a lost connection, above all
            while request_id not in self._finished:
                self._turn(None)
        finally:
            self.core.cancel(request_id)  # after an interrupt nobody waits for it
            finished = self._finished.pop(request_id, None)
        assert finished is not None
        return call_result(self.core, finished)

    def subscribe(
        self,
        body: bytes,
        *,
        wait_ms: int,
        timeout: float | None = None,
        at: str | None = None,
    ) -> Iterator[CallResult]:
        """Yield the answers to a question about changes; see `Requests.subscribe`."""
        self._check_owner()
        subscription = self.core.subscribe(
            body,
            wait_ms=wait_ms,
            timeout_ms=to_timeout_ms(self.timeout if timeout is None else timeout),
            now_ms=clock.now_ms(),
            target=at,
        )
        try:
            while subscription.news or not subscription.has_ended:
                if subscription.news:
                    yield call_result(self.core, subscription.news.popleft())
                    self._check_owner()
                    self._take_in(0)  # what came meanwhile, before the node is taken for silent
                    continue
                self._sockets.send(clock.now_ms())
                deadline_ms = self.core.next_deadline_ms()
                if deadline_ms is not None and not subscription.has_ended:
                    self._take_in(max(0, deadline_ms - clock.now_ms()))
        finally:
            self.core.cancel(subscription.request_id)

    def submit(
        self,
        body: bytes,
        consistency: Consistency,
        *,
        flags: Flag = Flag.NONE,
        timeout: float | None = None,
        at: str | None = None,
        max_staleness_ms: int = 0,
        wait_ms: int = 0,
        idempotent: bool = False,
        session: ClientSession | None = None,
        name: Name = UNNAMED,
    ) -> int:
        """Take a request without waiting, and return its id. `wait` sends it and returns its end.

        Requests submitted before the next `wait` share a frame. Arguments are those of `call`.

        Raises:
            ControlError: there is no node `at`, or this is not the client's thread.
        """
        self._check_owner()
        timeout_ms = to_timeout_ms(self.timeout if timeout is None else timeout)
        return self.core.submit(
            body,
            consistency,
            flags,
            timeout_ms=timeout_ms,
            now_ms=clock.now_ms(),
            target=at,
            max_staleness_ms=max_staleness_ms,
            wait_ms=wait_ms,
            idempotent=idempotent,
            session=session,
            name=name,
        )

    def wait(self, *, timeout: float | None = None) -> list[Finished]:
        """Send what was submitted, wait until at least one request ends, and return all that ended.

        Returns an empty list if nothing is outstanding, or nothing ended within `timeout` seconds
        (None: requests have deadlines of their own).
        """
        self._check_owner()
        until_ms = None if timeout is None else clock.now_ms() + to_timeout_ms(timeout)
        self._take_in(0)  # as `call` does: nothing is sent on a connection that has ended
        while not self._finished and self.core.outstanding:
            self._turn(until_ms)
            if until_ms is not None and clock.now_ms() >= until_ms:
                break
        finished, self._finished = list(self._finished.values()), {}
        return finished

    @property
    def outstanding(self) -> int:
        """The number of requests that have not ended."""
        return self.core.outstanding

    def run_until(self, lost: Event, work: Callable[[], Result]) -> Result:
        """Run work. Nothing can cancel it: it has to look at `lost` itself."""
        return work()

    def run_in_background(self, work: Work) -> Job:
        """Begin what goes on between the calls of this client, in a thread with its own sockets."""
        self._check_owner()
        if self._background is None:
            from zraft.client.aio.client import AsyncClient
            from zraft.client.sync.background import Background

            self._background = Background(AsyncClient(**self._options))
            weakref.finalize(self, self._background.close)
        return self._background.start(work)

    def make_event(self) -> Event:
        """Return an event that background work can set, and that the program can wait for."""
        return Event()

    def sleep(self, seconds: float) -> None:
        """Wait; under gevent and eventlet, other greenlets run meanwhile."""
        clock.pause(1000 * seconds)

    def _check_owner(self) -> None:
        if self._closed:
            raise ControlError("this client is closed", try_="make a new zraft.Client")
        if self._process is not Process.current or self._thread != get_ident():
            raise ControlError(
                "this client belongs to another thread or process",
                why="its sockets cannot be shared between threads, nor used after a fork",
                try_="make one zraft.Client per thread and process",
            )

    # Sockets

    def _turn(self, until_ms: int | None) -> None:
        """Send what can be sent, wait for the first thing that happens, and take it in."""
        core, now_ms = self.core, clock.now_ms()
        self._sockets.send(now_ms)
        self._collect()
        if not self._finished:
            deadline_ms = core.next_deadline_ms()
            if deadline_ms is None or (until_ms is not None and until_ms < deadline_ms):
                deadline_ms = until_ms
            assert deadline_ms is not None, "nothing is under way, and nothing to wait for"
            self._take_in(max(0, deadline_ms - now_ms))

    def _take_in(self, timeout_ms: int) -> None:
        """Wait for sockets and hand in what they have: answers first, then lost connections."""
        ready = self._poller.poll(timeout_ms)
        monitors: list[Connection] = []
        for socket, _ in ready:
            connection, is_monitor = self._by_socket[socket]
            if is_monitor:
                monitors.append(connection)
            else:
                self._sockets.receive(connection, FRAMES_PER_TURN)
        for connection in monitors:
            self._sockets.take_events(connection)
        if ready:
            self._collect()

    def _collect(self) -> None:
        for finished in self.core.results():
            self._finished[finished.request_id] = finished

    def _watch(self, connection: Connection) -> None:
        for socket, is_monitor in ((connection.socket, False), (connection.monitor, True)):
            self._poller.register(socket, zmq.POLLIN)
            self._by_socket[socket] = (connection, is_monitor)

    def _unwatch(self, connection: Connection) -> None:
        for socket in (connection.socket, connection.monitor):
            self._poller.unregister(socket)
            del self._by_socket[socket]
