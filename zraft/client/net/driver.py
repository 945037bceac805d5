"""Runs one `ClientCore` for all threads of a process, without a thread of its own.

A mutex guards the core and its sockets, and no thread waits for a reply while it holds that. A
call puts its request into the core, and waits until its `Inbox` holds the outcome. Meanwhile one of
the waiting threads does the I/O for all of them, so their requests share frames:

    with the mutex:  read replies ─▶ fill inboxes ─▶ run timers ─▶ send
    without it:      wait for the sockets, a deadline, or a thread that has submitted more

Most threads take turns at that (`zraft.client.net.poll_leader`). No thread may depend on one that
can be diverted while it waits, so these poll for themselves: the main thread, which runs signal
handlers, threads with greenlets, and a finalizer that calls the client in the middle of another
call. So does any thread for as long as it is the only one, which is faster.

A signal handler or a finalizer can also call the client in the middle of a step under the mutex,
when the core is half changed. Such a call goes to a *spare* driver, with sockets of its own.

A signal handler can raise between any two calls. Each step under the mutex therefore ends in
`_repair` if it fails, before another thread sees what it left behind.
"""

import atexit
import os
import sys
from collections.abc import Collection, Iterable
from contextlib import suppress
from functools import partial
from types import FrameType
from typing import Any
from weakref import WeakSet

from zraft import clock
from zraft.client.engine.outcomes import watch_closed
from zraft.client.engine.pending import FinishedRequest, Inbox, Subscription
from zraft.client.engine.sessions import ClientSession
from zraft.client.net.discovery import DiscoveredCluster
from zraft.client.net.poll_leader import PollLeader
from zraft.client.net.polling import Poller
from zraft.client.net.sockets import FRAMES_PER_TURN, Connection, Sockets, is_refused_argument
from zraft.client.net.threads import Mutex, Process, green_library, original, start_thread
from zraft.errors import ControlError
from zraft.protocol.client import Consistency, Flag
from zraft.protocol.request_ids import WriteId

FIRST, SHARED = -1, -2  # the pollers of the first thread, and of those that take turns
UNSUBSCRIBE_S = 0.1  # the longest wait for the mutex
STEP_POLL_S = 0.001
SEND_WAIT_S = 0.1
"""Between calls, nothing sends a backlog. So a large frame is sent whole unless its node hangs."""


def client_is_closed() -> ControlError:
    """Return the error for a call that begins after `close`."""
    return ControlError("this client is closed", try_="make a new zraft.Client")


class Caller:
    """One thread's part of a driver. It ends with the thread, or with its last request."""

    __slots__ = ("inbox", "outstanding", "poller")

    def __init__(self, poller: Poller | None) -> None:
        self.poller = poller  # None: it takes turns
        self.inbox: Inbox[FinishedRequest] = Inbox()  # of `Client.submit`
        self.outstanding = 0  # submitted, and not taken from the inbox yet


class Driver:
    """The connections and pending requests of a blocking client in one process."""

    def __init__(self, found: DiscoveredCluster, *, is_spare: bool = False) -> None:
        self.process = Process.current
        # The interrupted step may be changing the caller's session too.
        self._own_session = ClientSession(is_managed=True) if is_spare else None
        self._spare: Driver | None = None
        self.identity = object()
        """By this, a session notices that it is in another process or cluster."""
        self.mutex: Any = Mutex()  # greenlets never switch while they hold it
        self.local = original("_thread", "_local")()
        """Its attribute `caller` is the current thread's, once `add_caller` has made one."""
        self.callers = 0
        """How many threads have used the driver."""
        self.is_closed = False
        self._is_shut = False  # the sockets are closed, which may come a step later
        self._needs_repair = False
        self._get_ident = original("_thread", "get_ident")
        self._alone: Caller | None = None  # polls for itself only until a second thread comes
        self._by_descriptor: dict[int, Connection] = {}
        self._unchecked: list[int] = []  # descriptors whose signal may have been consumed
        self._pollers: dict[int, Poller] = {}  # by thread, or FIRST, or SHARED
        self._polling: list[Poller] = []  # one for each call in `_poll`
        self._poll_leader: PollLeader | None = None
        self._poller_of(FIRST)
        has_hub = green_library() is not None
        self.sockets = Sockets(found, self._watch, self._unwatch, SEND_WAIT_S, shares_loop=has_hub)
        self.core = self.sockets.core
        _drivers.add(self)

    def add_caller(self) -> Caller:
        """Register the current thread."""
        is_main = original("_thread", "get_native_id")() == os.getpid()
        can_be_diverted = is_main or green_library() is not None
        with self.mutex:
            if self.is_closed:
                raise client_is_closed()
            if not self.callers:
                caller = Caller(self._pollers[FIRST])
                self._alone = None if can_be_diverted else caller
            else:
                self._poll_leader = self._poll_leader or PollLeader(
                    self.mutex, self._poller_of(SHARED)
                )
                caller = Caller(self._poller_of(self._get_ident()) if can_be_diverted else None)
                if self._alone is not None:
                    self._alone.poller, self._alone = None, None
            self.local.caller = caller
            self.callers += 1
        return caller

    def caller(self) -> Caller:
        """Return the record of the current thread."""
        return getattr(self.local, "caller", None) or self.add_caller()

    def spare(self) -> Driver:
        """Return a driver for a call that has interrupted a step of this one."""
        if self.is_closed:
            raise client_is_closed()
        if self._spare is None:
            self._spare = Driver(self.sockets.discovery.found, is_spare=True)
        return self._spare.spare() if self._spare.mutex._is_owned() else self._spare

    def is_frozen(self) -> bool:
        """Return whether Python is exiting, and has stopped a thread that holds the mutex."""
        if not sys.is_finalizing():
            return False
        if not self.mutex.acquire(blocking=False):
            return True
        self.mutex.release()
        return False

    def close(self) -> None:
        """End all requests, which wakes their callers, and close the connections."""
        if self._spare is not None:
            self._spare.close()
        if not self.mutex._is_owned():
            self._shut()
        elif not self.is_closed:
            # A signal handler has interrupted a step, which needs its sockets until it is over.
            # A thread waits for that, because a check after every step would slow each call.
            self.is_closed = True
            with suppress(ControlError):  # Python is exiting
                start_thread("zraft-close", self._shut)

    def _shut(self) -> None:
        with self.mutex:
            if self._is_shut:
                return
            self.is_closed = self._is_shut = True
            try:
                self.sockets.close()
            finally:
                self.core.end_all()
                self._wake_pollers()

    # Requests

    def submit(  # keywords are slow
        self,
        inbox: Inbox[FinishedRequest],
        body: bytes,
        consistency: Consistency,
        flags: Flag,
        timeout_ms: int,
        at: str | None,
        max_staleness_ms: int,
        wait_ms: int,
        idempotent: bool,
        session: ClientSession | None,
        name: WriteId,
    ) -> int:
        """Queue a request whose outcome goes to `inbox`; see `ClientCore.submit`."""
        request_id = 0
        try:
            with self.mutex:
                if self.is_closed:
                    raise client_is_closed()
                try:
                    if at is not None:
                        self.sockets.look_for(at)
                    if session is not None and session.process is not self.identity:
                        session = self._own_session or session
                        session.move_to(self.identity)
                    request_id = self.core.submit(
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
                        inbox=inbox,
                    )
                except BaseException as error:
                    self._repair(error)
                    raise
        except BaseException:
            if request_id:  # the caller never learns it
                self.cancel(request_id)
                inbox[:] = [one for one in inbox if one.request_id != request_id]
            raise
        return request_id

    def cancel(self, request_id: int) -> None:
        """Drop a request whose caller has stopped waiting. A fork leaves it to its parent."""
        if self.process.is_current[0] and not self.is_frozen():
            with self.mutex:
                try:
                    self.core.cancel(request_id)
                except BaseException as error:
                    self._repair(error)
                    raise

    def take_ended(self, caller: Caller) -> list[FinishedRequest]:
        """Return the outcomes of what a thread has submitted, and empty its inbox."""
        with self.mutex:
            ended = [*caller.inbox]
            caller.outstanding -= len(ended)
            caller.inbox.clear()
        return ended

    def subscribe(
        self,
        inbox: Inbox[None],
        body: bytes,
        *,
        wait_ms: int,
        timeout_ms: int,
        at: str | None,
        progress: bool,
    ) -> Subscription:
        """Queue a watch request whose news are signalled in `inbox`; see `ClientCore.subscribe`."""
        with self.mutex:
            if self.is_closed:
                raise client_is_closed()
            try:
                if at is not None:
                    self.sockets.look_for(at)
                return self.core.subscribe(
                    body,
                    wait_ms=wait_ms,
                    timeout_ms=timeout_ms,
                    now_ms=clock.now_ms(),
                    target=at,
                    on_news=partial(_signal, inbox),
                    progress=progress,
                )
            except BaseException as error:
                self._repair(error)
                raise

    def unsubscribe(self, subscription: Subscription) -> None:
        """Cancel a subscription if that is safe here; otherwise its node ends it soon.

        The garbage collector may call this in the middle of a step, or in a thread that the holder
        of the mutex waits for.
        """
        subscription.ends_ms = 0
        if subscription.has_ended or not self.process.is_current[0] or self.mutex._is_owned():
            return
        try:
            if self.mutex.acquire(timeout=UNSUBSCRIBE_S):
                self.cancel(subscription.request_id)
        finally:
            try:  # noqa: SIM105  # an interrupt could follow any other call, and skip the release
                self.mutex.release()
            except RuntimeError:  # it was not acquired
                pass

    def take_news(self, subscription: Subscription, inbox: Inbox[None]) -> FinishedRequest | None:
        """Return the next reply of a subscription; None if there is none at the moment."""
        with self.mutex:
            if self.is_closed:
                raise watch_closed()
            if not subscription.news:
                return None
            subscription.is_awaited = False
            if len(subscription.news) == 1 and not subscription.has_ended:
                inbox.clear()
            return subscription.news.popleft()

    # Waiting

    def wait(self, caller: Caller, inbox: Inbox[Any], until_ms: int) -> None:
        """Return when the inbox is filled, at `until_ms`, or when no request is pending."""
        if (poller := caller.poller) is not None:
            self._poll(inbox, poller, until_ms)
            return
        assert self._poll_leader is not None
        if self.mutex._is_owned() or self._poll_leader.is_inside(caller):
            with self.mutex:
                poller = self._poller_of(self._get_ident())
            self._poll(inbox, poller, until_ms)
        else:
            self._poll_leader.wait(caller, inbox, until_ms, self._poll)

    def interrupt(self, inbox: Inbox[Any]) -> None:
        """End the wait for an inbox, by an entry that its owner must not take for an outcome."""
        if self.process.is_current[0] and not self.is_frozen():
            with self.mutex:
                _signal(inbox)
                self._wake_pollers()  # a step that this has interrupted has not set `wake` yet

    def _poll(self, inbox: Inbox[Any], poller: Poller, until_ms: int) -> None:
        """Send and receive for all threads; see `wait`."""
        ready: Collection[int] | None = None
        has_waited = False
        try:
            while self.process.is_current[0]:
                if self.mutex._is_owned():
                    self._let_step_end()
                with self.mutex:
                    try:
                        inbox.wake = None
                        if self.is_closed:  # perhaps by a signal handler, during `submit`
                            self._shut()
                            return
                        if self._needs_repair:
                            self._repair()
                        if ready is None:
                            ready = ()
                            self._polling.append(poller)
                            ready = poller.wait(0)  # since the last call: a lost connection, say
                        if ready or self._unchecked:
                            self._read(ready)
                        if inbox:
                            return
                        now_ms = clock.now_ms()
                        if has_waited and now_ms >= until_ms:
                            return
                        self._send(now_ms)  # no loop here; see `Mutex`
                        deadline_ms = self.core.next_deadline_ms()
                        if deadline_ms is None or inbox:
                            return
                        timeout_ms = 0 if self._unchecked else min(deadline_ms, until_ms) - now_ms
                        inbox.wake = poller.wake
                    except BaseException:
                        self._needs_repair = True  # before any call: a second signal may follow
                        self._repair()
                        raise
                ready, has_waited = poller.wait(timeout_ms), True
            raise ControlError(
                "this call began before the process forked, and belongs to the parent",
                try_="make the call again; a write may have been applied",
            )
        finally:
            if ready is not None and self.process.is_current[0]:
                self._polling.remove(poller)
                if self._polling or self.is_closed:
                    with self.mutex:  # this call may have left them a request or a timer
                        self._wake_pollers()

    def _let_step_end(self) -> None:
        """Wait for a greenlet whose step a finalizer has left: the mutex knows only the thread."""
        green = green_library()
        if green is not None and green.can_switch() and _is_outermost_call():
            while self.mutex._is_owned():
                green.make_event().wait(STEP_POLL_S)

    def _wake_pollers(self) -> None:
        """Wake those that are in use; once the driver is closed, close the others."""
        for poller in [*self._pollers.values()]:
            if poller in self._polling:
                poller.wake()
            elif self._is_shut:
                poller.close()

    def _poller_of(self, thread: int) -> Poller:
        if thread not in self._pollers:
            poller = Poller(may_switch=_is_outermost_call)
            for descriptor in self._by_descriptor:
                poller.register(descriptor)
            self._pollers[thread] = poller
        return self._pollers[thread]

    # Steps under the mutex

    def _send(self, now_ms: int) -> None:
        for connection in self.sockets.send(now_ms):
            if connection.has_frames():  # the send may have consumed its signal
                self._unchecked.append(connection.socket_descriptor)

    def _read(self, ready: Iterable[int]) -> None:
        """Read the sockets that may have something: replies first, then lost connections."""
        if self._unchecked:
            ready, self._unchecked = [*self._unchecked, *ready], []
        monitors: list[Connection] = []
        for descriptor in ready:
            connection = self._by_descriptor.get(descriptor)
            if connection is None:
                continue
            if descriptor == connection.monitor_descriptor:
                monitors.append(connection)
            elif self.sockets.receive(connection, FRAMES_PER_TURN):
                self._unchecked.append(descriptor)
        for connection in monitors:
            self.sockets.take_events(connection)

    def _repair(self, error: BaseException | None = None) -> None:
        """Restore a consistent state after an exception, and have all callers look again."""
        if not (self._is_shut or is_refused_argument(error)):
            self._needs_repair = True
            self.sockets.repair()
            self._needs_repair = False
        self._wake_pollers()
        if self._poll_leader is not None:
            self._poll_leader.wake_all()

    def _watch(self, connection: Connection) -> None:
        for descriptor in (connection.socket_descriptor, connection.monitor_descriptor):
            self._by_descriptor[descriptor] = connection
            for poller in self._pollers.values():
                poller.register(descriptor)
            self._unchecked.append(descriptor)

    def _unwatch(self, connection: Connection) -> None:
        for descriptor in (connection.socket_descriptor, connection.monitor_descriptor):
            if descriptor in self._by_descriptor:
                for poller in self._pollers.values():
                    poller.unregister(descriptor)
                del self._by_descriptor[descriptor]


def _is_outermost_call() -> bool:
    """Return whether the greenlet that waits is inside no other call, of any client.

    An inner call must not yield. The outer one may hold a mutex, which keeps no greenlet out, or be
    on its way to the hub already. Only the stack tells, because a mutex knows only its thread.
    """
    frame: FrameType | None = sys._getframe()
    while frame is not None and frame.f_code is not Driver.wait.__code__:
        frame = frame.f_back
    ours = globals()
    while frame is not None and (frame := frame.f_back) is not None:
        if frame.f_globals is ours:
            return False
    return True


def _signal(inbox: Inbox[None]) -> None:
    if not inbox:
        inbox.append(None)
    if inbox.wake is not None:
        inbox.wake()


class _ExitingMutex:
    """A driver's mutex at exit, when Python may stop a daemon thread that holds it."""

    def __init__(self, mutex: Any) -> None:
        self.acquire, self.release, self._is_owned = mutex.acquire, mutex.release, mutex._is_owned

    def __enter__(self) -> None:
        if not self.acquire(blocking=not sys.is_finalizing()):
            raise ControlError(
                "the program is exiting, and has stopped a thread inside this client",
                try_="make the call earlier, such as in an atexit handler",
            )

    def __exit__(self, *_: object) -> None:
        self.release()


@atexit.register
def _prepare_exit() -> None:
    """Keep finalizers from waiting forever. A check in each call would slow it."""
    for driver in [*_drivers]:
        driver.mutex = _ExitingMutex(driver.mutex)


_drivers: WeakSet[Driver] = WeakSet()
