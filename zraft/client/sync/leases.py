# Generated from zraft/client/aio/leases.py by scripts/unasync.py: edit that file.
"""`client.lease`: a lease that is kept alive in the background."""

import threading
from contextlib import suppress
from functools import partial
from types import TracebackType

from zraft import clock
from zraft.client.sync.requests import BaseClient
from zraft.client.recipes.keepalive import OUTAGES, POLL_S, HeldLease, Job
from zraft.client.values.arguments import to_ttl_ms
from zraft.errors import ControlError, LockLost, NotHeld, RequestError

END_TIMEOUT_S = 1.0
WHY_LOST = (
    "this process was paused, no node that has a leader could be reached, this client was closed,"
    " or another client removed it"
)


class Lease:
    """A lease that is renewed until its `with` block ends.

        with client.lease(ttl=10) as lease:
            client.kv.put("workers/w1", "10.0.0.1", lease=lease.id)

    Its keys are deleted with it: immediately when the block ends, and within `ttl` plus a second
    and an election when this process is killed, paused or cut off. In those cases the lease is
    lost, and `lost` is set. If another client revokes it, `lost` is set within about a second.
    """

    def __init__(self, client: BaseClient, ttl: float) -> None:
        """`ttl` is in seconds. A longer one survives longer outages, but delays failover.

        It should be several times as long as an election and any pause of this process.
        """
        self._id = 0
        self._client = client
        self._ttl = ttl
        self._redirection = client._redirection
        self._lost = client.make_event()
        self._hold: HeldLease | None = None
        self._renewal: Job | None = None
        self._guard: Job | None = None

    @property
    def id(self) -> int:
        """The lease id, for `kv.put(..., lease=id)`. NotHeld until the lease has begun."""
        if not self._id:  # to the store, 0 means no lease, so the key would never expire
            raise NotHeld(
                "the lease has no id, because it has not begun",
                try_="with client.lease(ttl=10) as lease:",
            )
        return self._id

    @property
    def lost(self) -> threading.Event:
        """Set when the lease expires or is revoked before its block ends."""
        if self._hold is not None:
            self._hold.left_ms()  # after a pause, the background may not have run yet
        return self._lost

    @property
    def left(self) -> float:
        """The seconds for which the lease is certain to last, if it is not renewed again."""
        return 0.0 if self._hold is None else self._hold.left_ms() / 1000

    @property
    def is_inherited(self) -> bool:
        """Whether this process is a fork of the holder. A fork neither holds nor revokes it."""
        return self._hold is not None and self._hold.is_inherited

    @property
    def _is_elsewhere(self) -> bool:
        """Whether the client has changed its cluster for a test: there, `id` is another lease."""
        return self._redirection is not self._client._redirection

    def check(self) -> bool:
        """Return True if you hold the lease. This sends no request.

            with client.lease(ttl=10) as lease:
                lease.check()  # True

        Raises:
            LockLost: the lease has expired or was revoked, and its keys are gone.
            NotHeld: a LockLost: the lease has not begun, or you have ended it.
        """
        if self.left:
            return True
        if not self._lost.is_set():
            raise NotHeld("the lease is not held", try_="with client.lease(ttl=10) as lease:")
        raise LockLost(
            f"lease {self.id} is lost, and its keys with it",
            why=WHY_LOST,
            try_="take a new one, perhaps with a longer ttl",
        )

    def begin(self) -> None:
        """Grant the lease and start renewing it, like entering the `with` block.

            lease = client.lease(ttl=10)
            lease.begin()
            client.kv.put("workers/w1", "10.0.0.1", lease=lease.id)
            lease.end()

        Raises:
            ControlError: the ttl is out of range, or the client is closed.
            Full: the store has no room.
            Unavailable, Busy, OutcomeUnknown: an outage.
        """
        try:
            hold = self._grant(None, reserve=False)
            if self._ttl > 3 * POLL_S:  # otherwise it is renewed that often
                self._guard = self._client.run_in_background(hold.poll)
        except ControlError:  # nothing can run in the background
            self.end()
            raise

    def end(self) -> None:
        """Revoke the lease and delete its keys, like leaving the `with` block.

        An outage raises nothing: the client retries in the background.
        """
        self._release(waits=True)

    def __enter__(self) -> Lease:
        self.begin()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.end()

    def _grant(self, timeout: float | None, *, reserve: bool) -> HeldLease:
        ttl_ms, sent_ms = to_ttl_ms(self._ttl), clock.now_ms()
        kv = self._client.idempotent().kv
        self._redirection = self._client._redirection
        self._id = (kv.grant(self._ttl, reserve=reserve, timeout=timeout)).lease
        if self._lost.is_set():  # by an earlier block, whose workers must still find it set
            self._lost = self._client.make_event()
        return self._start(HeldLease(self.id, ttl_ms, sent_ms, self._lost))

    def _start(self, hold: HeldLease) -> HeldLease:
        self._hold = hold  # first: if the renewal cannot start, the lease is still to be revoked
        self._renewal = self._client.run_in_background(hold.renew)
        return hold

    def _stop(self, hold: HeldLease) -> None:
        hold.give_back()
        for job in (self._renewal, self._guard):
            if job is not None:
                job.cancel()
        self._renewal = self._guard = None

    def _release(self, *, waits: bool) -> None:
        hold = self._hold
        if hold is None or hold.is_inherited:
            return
        self._stop(hold)
        self._hold, is_revoked = None, False
        if self._is_elsewhere:
            return
        try:
            is_revoked = waits and not self._client.is_closed and self._revoke()
        finally:
            if not is_revoked:  # also if this task was cancelled meanwhile
                with suppress(ControlError):  # the client is closed, so the lease has to expire
                    self._client.run_in_background(hold.revoke)

    def _revoke(self) -> bool:
        """Revoke the lease; return False if an outage prevented it."""
        kv = self._client.idempotent().kv
        try:
            while (kv.revoke(self.id, timeout=END_TIMEOUT_S)).more:
                pass
        except RequestError as error:
            return not isinstance(error, OUTAGES)
        return True


class KeyLease(Lease):
    """The lease of one key of a recipe: an entry in a wait queue, or the claim on a job."""

    _guarded: tuple[bytes, int, int, threading.Event]

    def grant(self, *, timeout: float) -> None:
        """Grant the lease, even in a full store, and start renewing it."""
        self._grant(timeout, reserve=True)

    def renew_now(self, *, timeout: float) -> None:
        """Give the lease its whole ttl again, without waiting for the background."""
        assert self._hold is not None, "the lease was granted"
        sent_ms = clock.now_ms()
        if (self._client.idempotent().kv.renew(self.id, timeout=timeout)).over:
            self._hold.end()
        else:
            self._hold.note_renewal(sent_ms)

    def is_over(self, *, timeout: float) -> bool:
        """Return whether the lease has expired, by the local clock or in the store."""
        kv = self._client.kv
        return not self.left or not (kv.lease(self.id, limit=0, timeout=timeout)).facts

    def guard(self, key: bytes, token: int, revision: int, lost: threading.Event) -> None:
        """Count the lease as lost once its key is gone; set `lost` when it is lost in any way.

        Args:
            token: the revision that created the key.
            revision: one at which the key was still there.
        """
        assert self._hold is not None, "the key was put with this lease"
        self._guarded = key, token, revision, lost
        self._hold.also_set(lost)
        watch = partial(self._hold.watch, key, token, revision)
        self._guard = self._client.run_in_background(watch)

    def unguard(self) -> None:
        """Stop watching the key, because the holder is about to delete it."""
        if self._guard is not None:
            self._guard.cancel()

    def hand_over(self) -> int:
        """Leave the renewals to another process; return the lease's expiry, by `clock.now_ms`."""
        assert self._hold is not None, "only a holder hands over"
        ends_ms = clock.now_ms() + self._hold.left_ms()
        self._stop(self._hold)
        return ends_ms

    def take_back(self, ends_ms: int) -> None:
        """Resume the renewals. `ends_ms` is the expiry that the other process reached."""
        ttl_ms = to_ttl_ms(self._ttl)
        self._start(HeldLease(self.id, ttl_ms, ends_ms - ttl_ms, self._lost))
        self.guard(*self._guarded)

    def abandon(self, *, is_cut_off: bool) -> None:
        """Revoke the lease. During an outage, do so in the background without blocking."""
        self._release(waits=not is_cut_off)
