# Generated from zraft/client/aio/locks.py by scripts/unasync.py: edit that file.
"""`client.lock`: one client of the cluster at a time.

Nothing of it is in the nodes. Whoever wants the lock gets in line (`places`), and holds it as soon
as nobody is ahead. Each client waits for the one just before it, so clients get the lock in the
order in which they came, and only one of them wakes up each time.
"""

from __future__ import annotations

from zraft.client.sync.leases import WHY_LOST
from zraft.client.sync.prefixes import Wait
from zraft.client.sync.waiter import InLine
from zraft.client.wait_queue import Place
from zraft.errors import LockBusy, LockLost
from zraft.inputs.text import printable


class Lock(InLine):
    """A lock that one client of the cluster holds at a time.

        with client.lock("build", ttl=10) as lock:
            upload(fencing_token=lock.token)
            lock.check()

    What it promises, as long as clocks are equally fast, whatever time they show:

    - No other client gets the lock while `lock.check()` passes. It fails while you only wait.
    - If the holder is killed, the next one gets it after `ttl` seconds, and at most a second and an
      election later. The same holds if the holder is paused or cut off.
    - Then `lock.lost` is set, `check` raises LockLost, and so does the end of the block.
    - The same happens, within a round trip, if another client deletes its key or revokes its lease.

    What it cannot promise: a process can be paused between a `check` and what it does next, and a
    message can be late. When the holder wakes up, somebody else may have the lock. Only the `token`
    protects you from that: each holder has a larger one than all before, also after a restore. Send
    it along, and let the receiver refuse a smaller one than it has seen. If the receiver is the
    store itself, let a transaction check that you still hold the lock:

        t.check(t.created(lock.key) == lock.token)
    """

    kind = "lock"

    def holder(self) -> Place | None:
        """Return who holds the lock now; None: nobody."""
        _, line = self._line()
        return line[0] if line else None

    def _blocked_by(self, line: list[Place], position: int, wait: Wait) -> bytes | None:
        return line[position - 1].key if position else None

    def _lost_error(self) -> LockLost:
        return LockLost(
            f"{self._title} is lost; somebody else may have it now",
            why=f"it was not renewed for {self.ttl:g} s, or its key is gone: {WHY_LOST}",
            try_="stop what it protects, then get it again, perhaps with a longer ttl",
        )

    def _gave_up(self, line: list[Place]) -> LockBusy:
        owner = line[0].owner if line else ""
        error = LockBusy(
            f"{self._title} is taken by {printable(owner)}",
            why=f"waited for it for {self._timeout:g} s" if self._timeout else "",
            try_="wait longer, or ask its owner",
        )
        error.owner = owner
        return error
