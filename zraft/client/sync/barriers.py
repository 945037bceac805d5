# Generated from zraft/client/aio/barriers.py by scripts/unasync.py: edit that file.
"""`client.barrier` and `client.double_barrier`: clients wait for a signal, or for each other."""

from zraft.client.sync.leases import WHY_LOST
from zraft.client.sync.prefixes import Wait, Blocked
from zraft.client.sync.requests import BaseClient
from zraft.client.sync.waiter import WaitQueueEntry
from zraft.client.recipes.wait_queue import Participant, recipe_prefix, this_process
from zraft.errors import ControlError, LockLost, TimedOut
from zraft.text import printable


class Barrier:
    """A barrier: between `hold` and `release`, every call of `wait` blocks.

    It has no owner and no token. It stays closed if the client that closed it is killed, paused or
    cut off, does not depend on any clock, and any client can release it.
    """

    def __init__(self, client: BaseClient, name: str) -> None:
        self.name = name
        self._key = recipe_prefix("barrier", name) + b"held"
        self._client = client

    def hold(self, *, timeout: float | None = None) -> None:
        """Close the barrier, unless it is closed. It stays closed until any client releases it.

            client.barrier("start").hold()

        Args:
            timeout: in seconds, for all retries together; None takes the client's.

        Raises:
            Full: the store has no room; nothing changed.
            Unavailable, Busy: an outage; nothing changed, so you can try again.
            OutcomeUnknown: an outage; the write may or may not be applied.
        """
        self._client.once().kv.put(self._key, this_process(), timeout=timeout)

    def release(self, *, timeout: float | None = None) -> None:
        """Open the barrier. All waiters continue, even if it is closed again immediately.

            client.barrier("start").release()

        Args:
            timeout: in seconds, for all retries together; None takes the client's.

        Raises:
            Unavailable, Busy: an outage; nothing changed, so you can try again.
            OutcomeUnknown: an outage; the write may or may not be applied.
        """
        self._client.once().kv.delete(self._key, timeout=timeout)

    def wait(self, *, timeout: float | None = None, keep_waiting: bool = False) -> bool:
        """Wait until the barrier is open, and return True. A new barrier is open.

            client.barrier("start").wait(timeout=60)  # True

        Args:
            timeout: for how many seconds to wait; None: no limit.
            keep_waiting: wait through outages instead of raising Unavailable, until `timeout`.

        Raises:
            TimedOut: the barrier stayed closed for `timeout` seconds.
            Unavailable, Busy: an outage.
        """
        wait = Wait(self._client, timeout, keep_waiting=keep_waiting)
        closed_at = 0

        def attempt() -> Blocked | None:
            nonlocal closed_at
            found = self._client.kv.entry(self._key, timeout=wait.request_timeout())
            if found.item is None or closed_at not in {0, found.item.create_revision}:
                return None
            closed_at = found.item.create_revision
            error = TimedOut(
                f'the barrier "{printable(self.name)}" is still closed',
                why=f"{printable(found.item.value.decode(errors='replace'))} closed it",
                try_=f"wait longer, or client.barrier({self.name!r}).release()",
            )
            return Blocked(error, self._key, found.revision)

        wait.repeat(attempt)
        return True


class DoubleBarrier(WaitQueueEntry):
    """A block that `size` clients enter together, and leave together. You can use it repeatedly.

        with client.double_barrier("phase", 5):
            compute()

    `timeout` limits each of the two waits. A client that raises an exception leaves immediately.
    One that is killed, paused or cut off counts as having left after `ttl`, so it cannot block the
    others forever; if it resumes, the end of its block raises LockLost. Its late writes are refused
    only by a transaction that checks its token, as with `Lock`. Clock jumps have no effect.
    """

    kind = "double_barrier"

    def __init__(
        self,
        client: BaseClient,
        name: str,
        size: int,
        *,
        ttl: float,
        timeout: float | None,
        owner: str | None,
        keep_waiting: bool = False,
    ) -> None:
        if size < 1:
            raise ControlError(f"a barrier needs at least 1 client, not {size}")
        super().__init__(
            client, name, ttl=ttl, timeout=timeout, owner=owner, keep_waiting=keep_waiting
        )
        self.size = size
        # The newest token that may enter. Counting the waiters is not enough: a fast client may
        # have left again before a slow one reads the queue.
        self._gate = self._prefix + b"admitted"
        self._admitted = 0

    def _blocked_by(
        self,
        waiters: list[Participant],
        position: int,
        wait: Wait,
    ) -> bytes | None:
        kv = self._client.idempotent().kv
        while True:
            gate = kv.get(self._gate, timeout=wait.request_timeout())
            self._admitted = int(gate or 0)
            if waiters[position].token <= self._admitted:
                return None
            waiting = [waiter.token for waiter in waiters if waiter.token > self._admitted]
            if len(waiting) < self.size:
                return self._prefix
            newest = str(waiting[self.size - 1])
            kv.cas(self._gate, expect=gate, set=newest, timeout=wait.request_timeout())

    def _lost_error(self) -> LockLost:
        return LockLost(
            f'the others may have left the barrier "{printable(self.name)}" without you',
            why=f"this client's lease is lost: {WHY_LOST}",
            try_="use a longer ttl to survive longer pauses",
        )

    def _finish(self) -> None:
        self.check()
        wait = self._wait(self._timeout, keep_waiting=self._keep_waiting)
        self._leave()
        self._wait_for_waiters(
            lambda waiters: all(one.token > self._admitted for one in waiters), wait
        )
