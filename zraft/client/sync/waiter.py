# Generated from zraft/client/aio/waiter.py by scripts/unasync.py: edit that file.
"""The base class of locks, parties and double barriers: an entry in a wait queue.

A client puts a key with a lease (`zraft.client.recipes.wait_queue`), and waits for its turn. Each
recipe only defines when that is. It does not matter whether the put is applied once or twice, or
answered at all: the key is unique, and it expires with its lease.
"""

import threading
import warnings
from abc import ABC, abstractmethod
from collections.abc import Iterator, Callable
from functools import partial
from types import TracebackType
from typing import ClassVar, Self

from zraft.client.sync.leases import WHY_LOST, KeyLease
from zraft.client.sync.prefixes import Wait, Blocked, read_all
from zraft.client.sync.requests import BaseClient
from zraft.client.recipes.keepalive import HeldLease
from zraft.client.recipes.turnstile import Turnstile
from zraft.client.recipes.wait_queue import (
    Departures,
    Participant,
    encoded,
    in_order,
    recipe_prefix,
    this_process,
)
from zraft.client.values.transactions import NO_TOKEN
from zraft.errors import ControlError, InvalidCommand, LockLost, NotHeld, TimedOut, ZraftError
from zraft.machine.kv.commands import encode_get
from zraft.text import printable


class WaitQueueEntry(ABC):
    """One client's entry in a wait queue, held from its turn to the end of its `with` block."""

    kind: ClassVar[str]
    key_suffix: ClassVar[bytes] = b""
    _threads_take_turns: ClassVar[bool] = False  # with one object; a group would wait for itself

    def __init__(
        self,
        client: BaseClient,
        name: str,
        *,
        ttl: float,
        timeout: float | None,
        owner: str | None,
        keep_waiting: bool = False,
    ) -> None:
        """Store the options. No request is sent before the block is entered.

        Args:
            name: any text.
            ttl: how long the entry outlives a dead holder, in seconds. The holder must renew it
                within that time, so choose several times the length of an election and of any
                pause.
            timeout: how long to wait for your turn, in seconds; None: no limit; 0: do not wait.
            owner: the name that other clients see; None: this process and its host.
            keep_waiting: wait through outages instead of raising Unavailable, until `timeout`.
        """
        self.name = name
        self.owner = this_process() if owner is None else owner
        """The name under which others see this client."""
        self.ttl = ttl
        """Seconds after which a client that has died loses its place."""
        self.token = NO_TOKEN
        """The fencing token: larger than that of every earlier waiter; 0 until it is your turn."""
        self.key = b""
        """This client's key in the wait queue."""
        self.on_wait: Callable[[ZraftError], object] | None = None
        """Called when the reason for waiting changes, with the error that giving up would raise."""
        self._client = client
        self._prefix = recipe_prefix(self.kind, name)
        self._title = f'the {self.kind} "{printable(name)}"'
        self._timeout = timeout
        self._keep_waiting = keep_waiting
        self._default_owner = self.owner if owner is None else None
        self._turnstile = Turnstile()
        self._has_block = True  # only its end frees this object; False after `acquire`
        self._lease: KeyLease | None = None  # also that of a waiter
        self._lost = client.make_event()

    @property
    def lost(self) -> threading.Event:
        """Set when the lease or the key is lost while held; it stays set until the next turn."""
        _ = self.left  # after a pause, the background may not have run yet
        return self._lost

    @property
    def left(self) -> float:
        """The seconds for which the entry is certain to last, if it is not renewed again.

        It is 0 before your turn, and after the block.
        """
        lease = self._lease
        return lease.left if lease is not None and self.token else 0.0

    @property
    def lease(self) -> KeyLease:
        """The entry's lease, for holders only. Keys that you put with its `id` expire with it."""
        if self._lease is None or not self.token:
            raise self._not_held()
        return self._lease

    def check(self) -> bool:
        """Return True if this client is a holder now. This sends no request.

            with client.lock("build") as lock:
                lock.check()  # True

        The process may be paused right after the check. Only the fencing `token` covers that case.

        Raises:
            LockLost: the turn has ended, so another client may be the holder.
            NotHeld: a LockLost: this client is still waiting, or has left the block.
        """
        if not self.lease.left:
            raise self._lost_error()
        return True

    def __enter__(self) -> Self:
        self._enter(keep_waiting=self._keep_waiting)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            if error is None and not self._is_inherited():
                self._finish()
        finally:
            self._exit()

    @abstractmethod
    def _blocked_by(
        self,
        waiters: list[Participant],
        position: int,
        wait: Wait,
    ) -> bytes | Departures | None:
        """Return None if it is our turn; otherwise the keys that must change, or their prefix."""

    def _finish(self) -> None:
        """Complete a block that ended without an error."""
        self.check()

    def _not_held(self) -> NotHeld:
        if self._turnstile.is_taken and not self.token:
            return NotHeld(f"{self._title} is not held", why="this client is still waiting for it")
        return NotHeld(f"{self._title} is not held", try_=f"with client.{self.kind}(…):")

    def _lost_error(self) -> LockLost:
        return LockLost(
            f"this client's entry in {self._title} is lost",
            why=WHY_LOST,
            try_="enter again, perhaps with a longer ttl",
        )

    def _timeout_error(self, waiters: list[Participant]) -> ZraftError:
        """Return the error for a wait that timed out."""
        waited = "" if self._timeout is None else f" for {self._timeout:g} s"
        return TimedOut(
            f"waited for {self._title}{waited}",
            why=f"present: {printable(', '.join(waiter.owner for waiter in waiters))}",
            try_="wait longer, or check the other clients",
        )

    def _is_callers_turn(self) -> bool:
        return self._turnstile.is_taken_by_caller()

    def _admits_several(self) -> bool:
        return False

    def _hold(self) -> HeldLease | None:
        lease = self._lease
        return None if lease is None else lease._hold

    def _is_inherited(self) -> bool:
        return self._lease is not None and self._lease.is_inherited

    def _wait(self, timeout: float | None, *, keep_waiting: bool) -> Wait:
        return Wait(self._client, timeout, keep_waiting=keep_waiting, on_wait=self.on_wait)

    def _enter(self, *, keep_waiting: bool) -> None:
        self._enter_by(self._wait(self._timeout, keep_waiting=keep_waiting), self._take_turn)

    def _enter_by(
        self,
        wait: Wait,
        take_turn: Callable[[Wait], bool | Blocked],
        *,
        has_block: bool = True,
    ) -> bool:
        """Wait for other threads that use this object, then for our turn; return if it came."""
        may_wait = self._threads_take_turns and not self._turnstile.has_this_thread()
        if may_wait and self._admits_several() and self._turnstile.is_taken:
            warnings.warn(
                f"threads that share one object of {self._title} hold it one at a time;"
                f" call client.{self.kind}(…) for each use",
                RuntimeWarning,
                stacklevel=4 if has_block else 3,
            )
        if not self._turnstile.enter(wait.left if may_wait else lambda: 0):
            if may_wait:
                raise self._timeout_error([Participant(self.key, self.owner, self.token)])
            raise ControlError(
                f"{self._title} is held already, or waited for, with this object",
                why="it is not reentrant, and each holder needs an object of its own",
                try_=f"client.{self.kind}({self.name!r})",
            )
        self.token, self._has_block, is_held = NO_TOKEN, has_block, False
        try:
            if self.owner is self._default_owner:  # this may be a fork of the process that made it
                self.owner = self._default_owner = this_process()
            is_held = wait.repeat(partial(take_turn, wait))
        finally:
            if not is_held:
                self._exit(is_cut_off=wait.is_cut_off)
        return is_held

    def _exit(self, *, is_cut_off: bool = False) -> None:
        lease, self._lease = self._lease, None
        try:
            self._turnstile.leave()
        finally:
            if lease is not None:
                lease.abandon(is_cut_off=is_cut_off)

    def _leave(self, *, is_cut_off: bool = False) -> None:
        lease, self._lease = self._lease, None
        if lease is not None:
            lease.abandon(is_cut_off=is_cut_off)

    def _take_turn(self, wait: Wait) -> bool | Blocked:
        """Enqueue if necessary, and become a holder if it is our turn."""
        if self._lease is None or not self._lease.left:
            self._enqueue(wait)
        lease = self._lease
        assert lease is not None
        revision, waiters = self._read_waiters(wait.request_timeout())
        position = next((n for n, one in enumerate(waiters) if one.key == self.key), None)
        if position is not None and (blocker := self._blocked_by(waiters, position, wait)):
            error = self._timeout_error(waiters)
            if isinstance(blocker, Departures):
                return Blocked(error, blocker.span, revision, lease.lost, departures=blocker)
            return Blocked(error, blocker, revision, lease.lost)
        if position is None or not lease.left:
            self._leave()
            return Blocked(self._expired([one for one in waiters if one.key != self.key]))
        token, lost = waiters[position].token, self._lost
        if lost.is_set():  # by an earlier turn, whose workers must still find it set
            lost = self._client.make_event()
        lease.guard(self.key, token, revision, lost)
        self._lost, self.token = lost, token
        return True

    def _enqueue(self, wait: Wait) -> None:
        """Put a key with a new lease. If that lease has already expired, no key is created."""
        value = encoded(self.owner, "an owner")
        self._leave(is_cut_off=wait.is_cut_off)
        self._lease = lease = KeyLease(self._client, self.ttl)
        encode_get(self._prefix + bytes(16) + self.key_suffix)  # TooLargeError, before a write
        lease.grant(timeout=wait.request_timeout())
        self.key = b"%s%016x%s" % (self._prefix, lease.id, self.key_suffix)
        kv = self._client.idempotent().kv
        try:
            kv.put(self.key, value, lease=lease.id, timeout=wait.request_timeout())
        except InvalidCommand:
            if not lease.is_over(timeout=wait.request_timeout()):
                raise

    def _expired(self, others: list[Participant]) -> ZraftError:
        """Return the error for a wait whose own lease keeps expiring."""
        error = self._timeout_error(others)  # the class that the recipe documents for its timeout
        if not others:
            error.what = f"could not stay in the wait queue of {self._title}"
            error.args = (error.what,)
        error.why = f"a ttl of {self.ttl:g} s expires before the cluster has answered"
        error.advice = ("use a ttl of several seconds",)
        return error

    def _read_waiters(self, timeout: float | None = None) -> tuple[int, list[Participant]]:
        """Return a current revision, and the wait queue at that revision."""
        revision, items = read_all(self._client.kv, self._prefix, timeout=timeout)
        return revision, in_order(item for item in items if item.lease)

    def _wait_for_waiters(
        self,
        holds: Callable[[list[Participant]], bool],
        wait: Wait,
    ) -> list[Participant]:
        """Wait until a condition holds for the wait queue, and return the queue."""

        def attempt() -> list[Participant] | Blocked:
            revision, waiters = self._read_waiters(wait.request_timeout())
            return (
                waiters
                if holds(waiters)
                else Blocked(self._timeout_error(waiters), self._prefix, revision)
            )

        return wait.repeat(attempt)

    def _observe_waiters(self) -> Iterator[list[Participant]]:
        """Yield the wait queue, now and after each change."""
        wait = self._wait(None, keep_waiting=self._keep_waiting)
        previous: list[Participant] | None = None

        def is_new(waiters: list[Participant]) -> bool:
            return waiters != previous

        while True:
            previous = self._wait_for_waiters(is_new, wait)
            yield previous
