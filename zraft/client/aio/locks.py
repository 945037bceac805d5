"""`client.lock`: a distributed mutex with a fencing token.

The lock is implemented entirely in the client. A client enqueues a key
(`zraft.client.recipes.wait_queue`), and holds the lock once no key is ahead of it. Each client
watches only its predecessor, so the lock is granted in order of arrival, and a release wakes only
one waiter.
"""

from zraft.client.aio.leases import WHY_LOST
from zraft.client.aio.prefixes import AsyncWait
from zraft.client.aio.waiter import AsyncWaitQueueEntry
from zraft.client.net.threads import Process
from zraft.client.recipes.wait_queue import Departures, Participant
from zraft.client.values.arguments import check_seconds
from zraft.errors import LockBusy, LockLost
from zraft.text import printable

RELEASE_POLL_S = 0.02


class AsyncLock(AsyncWaitQueueEntry):
    """A lock that one client of the cluster holds at a time.

        async with client.lock("build", ttl=10) as lock:
            await upload(fencing_token=lock.token)
            lock.check()

    Guarantees, provided that clocks run at the same rate (they need not be synchronized):

    - No other client gets the lock while `lock.check()` passes. It fails while you are still
      waiting.
    - If the holder is killed, the next waiter gets the lock after `ttl` seconds, and at most a
      second and an election later. The same holds if the holder is paused or cut off.
    - Then `lock.lost` is set, `check` raises LockLost, and so does the end of the block.
    - The same happens, within a round trip, if another client deletes its key or revokes its lease.

    Not guaranteed: a process can be paused between a `check` and its next action, and a message can
    be delayed. By then, another client may hold the lock. Only the fencing `token` protects against
    that: each holder's token is larger than all earlier ones of its cluster. (A restore from a
    backup may need `--revision-above` to keep that order.) Send the token with each request, and
    have the receiver refuse a token below the largest that it has seen. If the receiver is the
    store itself, check in a transaction that you still hold the lock:

        t.check(t.created(lock.key) == lock.token)
    """

    kind = "lock"
    _threads_take_turns = True

    async def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
        """Wait for the lock, and return whether you have it, as `threading.Lock` does.

            lock = client.lock("build")
            if await lock.acquire(timeout=5):
                try:
                    print("building")
                finally:
                    await lock.release()

        Args:
            blocking: False: make one attempt.
            timeout: how long to wait, in seconds; -1: no limit; None: the lock's own `timeout`.

        Raises:
            LockBusy: you passed neither, and the lock's own `timeout` is over, as in `with`.
            ControlError: you would wait for yourself, because the lock is not reentrant.
            Unavailable, Busy, OutcomeUnknown: an outage.
        """
        limit = _wait_limit(blocking, timeout, self._timeout)
        wait = self._wait(limit, keep_waiting=self._keep_waiting)
        if limit is None or (blocking and timeout is None):
            return await self._enter_by(wait, self._take_turn, has_block=False)
        while self._turnstile.has_this_thread():  # another thread or task may release it
            if not wait.left():
                return False
            await self._client.sleep(min(RELEASE_POLL_S, wait.left()))
        try:
            return await self._enter_by(wait, self._take_turn, has_block=False)
        except LockBusy:
            return False

    async def release(self) -> None:
        """Release the lock, like leaving the block. Any thread or task may do this.

            lock = client.lock("build")
            await lock.acquire()
            await lock.release()

        If a `with` block or an election's work holds it, `lost` is set to tell that. This object
        then serves no other thread until the block or the work has ended. During an outage, the
        release goes on in the background.

        Raises:
            LockLost: the lock was lost before, or is not held.
        """
        with Process.lock:  # of two threads that release at once, only one may end a turn
            lease = self.lease
            is_lost = not (lease.left or lease.is_inherited)
            self._lease = None
            if self._has_block:
                self._lost.set()
            else:
                self._turnstile.leave()
        await lease.abandon(is_cut_off=False)
        if is_lost:
            raise self._lost_error()

    async def holder(self) -> Participant | None:
        """Return the current holder of the lock, with its `owner` and `token`; None if it is free.

            async with client.lock("build", owner="ada"):
                holder = await client.lock("build").holder()
                holder.owner  # "ada"

        Raises:
            Unavailable, Busy: the cluster did not answer in time.
        """
        _, waiters = await self._read_waiters()
        return waiters[0] if waiters else None

    async def _blocked_by(
        self,
        waiters: list[Participant],
        position: int,
        wait: AsyncWait,
    ) -> bytes | Departures | None:
        return waiters[position - 1].key if position else None

    def _lost_error(self) -> LockLost:
        return LockLost(
            f"{self._title} is lost; another client may hold it now",
            why=f"it was not renewed for {self.ttl:g} s, or its key is gone: {WHY_LOST}",
            try_="stop what it protects, then acquire it again, perhaps with a longer ttl",
        )

    def _timeout_error(self, waiters: list[Participant]) -> LockBusy:
        owner = waiters[0].owner if waiters else ""
        error = LockBusy(
            f"{self._title} is taken by {printable(owner)}",
            why=f"waited for it for {self._timeout:g} s" if self._timeout else "",
            try_="wait longer, or ask its owner",
        )
        error.owner = owner
        return error


def _wait_limit(blocking: bool, timeout: float | None, default: float | None) -> float | None:
    """Return the seconds that `acquire` may wait; None: no limit."""
    if blocking not in (True, False):  # other libraries take seconds in this place
        raise TypeError(f"blocking is True or False, not {blocking!r}; for seconds, pass timeout=")
    if not blocking:
        if timeout not in (None, -1):
            raise ValueError("acquire takes blocking=False or a timeout, not both")
        return 0
    if timeout is None:
        return default
    check_seconds(timeout, "a timeout")
    if timeout < 0 and timeout != -1:
        raise ValueError(f"a timeout is at least 0, or -1 for no limit, not {timeout!r}")
    return None if timeout == -1 else timeout
