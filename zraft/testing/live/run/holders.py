"""The fault `pause-holder`: stops a process that has held a lock for a while, and ends its lease.

A leader that only renews makes no call that another fault counts. In production a long pause ends
its lease, and it wakes up in the middle of its work, beside its successor. This fault does the same
without waiting for the ttl. Each lock has a plan of its own, in which the distances double.
"""

from collections import Counter
from collections.abc import Callable, Collection
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Protocol

from zraft import clock
from zraft.errors import InvalidCommand, Unavailable, ZraftError
from zraft.faults.calls.call import LeasedKey, ProgramCall
from zraft.faults.calls.injections import Injection, subject_of
from zraft.faults.calls.records import LeasedKeys, RecordWriter
from zraft.faults.calls.store import queue_prefix
from zraft.testing.live.faults.nemesis import PAUSE_HOLDER
from zraft.testing.live.run.pauses import Pauser
from zraft.testing.rng import RandomStream

STEADY_MS = 600, 1_200  # for which a lock is held before its first strike
MOST_DOUBLINGS = 5
PAUSE_MS = 1_000, 2_000
LOOK_MS = 200
LOCKS_PER_LOOK = 16
MAX_KEYS = 10_000


class Leases(Protocol):
    """The store's leases. Each method may raise ZraftError."""

    def current_holder(self, earlier: LeasedKey) -> LeasedKey | None:
        """Return the holder of the lock that this key holds, held or waits for."""
        ...

    def revoke(self, lease: int) -> int:
        """End a lease; return the revision."""
        ...


class HolderPauses:
    """Looks at who holds each lock, and strikes a holder that has stayed the same."""

    def __init__(
        self,
        seed: int,
        directory: Path,
        leases: Leases,
        pauser: Pauser,
        is_outage: Callable[[], bool],
        only: Collection[Injection] | None = None,
    ) -> None:
        """`directory` has the record of the calls. With `only`, other strikes are left out."""
        self.struck: list[Injection] = []
        self._seed = seed
        self._leases = leases
        self._pauser = pauser
        self._is_outage = is_outage
        self._only = only
        self._new_keys = LeasedKeys(directory)
        self._records = RecordWriter(directory, "", "zraft")
        self._clients: dict[LeasedKey, str] = {}
        self._locks: dict[bytes, tuple[LeasedKey, int | None]] = {}
        """The key that holds each lock, and since when."""
        self._turns: Counter[int] = Counter()  # by subject
        self._look_ms = 0

    def step(self, command_pid: int) -> None:
        """Injection, if that is due.

        During a pause or an outage, a process that cannot enter or leave its block looks like a
        steady holder. So it first gets a moment to move on.
        """
        if not self._pauser.is_free or self._is_outage():
            self._look_ms = clock.now_ms() + LOOK_MS
        if clock.now_ms() < self._look_ms:
            return
        self._learn()
        with suppress(ZraftError):  # the cluster does not answer now
            for lock in [*islice(self._locks, LOCKS_PER_LOOK)]:
                if self._pauser.is_free:
                    self._look(lock, command_pid)
        self._look_ms = clock.now_ms() + LOOK_MS

    def _learn(self) -> None:
        for holder, client in self._new_keys.take():
            self._clients[holder] = client
            if len(self._locks) < MAX_KEYS:
                self._locks.setdefault(queue_prefix(holder) or holder.key, (holder, None))
        if len(self._clients) > 2 * MAX_KEYS:
            held = (holder for holder, since_ms in self._locks.values() if since_ms is not None)
            kept = {*held, *islice(reversed(self._clients), MAX_KEYS)}
            self._clients = {key: name for key, name in self._clients.items() if key in kept}

    def _look(self, lock: bytes, command_pid: int) -> None:
        (earlier, since_ms), now_ms = self._locks.pop(lock), clock.now_ms()
        self._locks[lock] = earlier, since_ms  # the other locks have their turn first
        if (holder := self._leases.current_holder(earlier)) is None:
            del self._locks[lock]
            return
        if holder != earlier or since_ms is None:
            self._locks[lock] = holder, now_ms
            return
        subject = subject_of(holder.key)
        strike = Injection(PAUSE_HOLDER, self._turns[subject], subject=subject)
        stream = RandomStream(self._seed, f"holder {strike.number}")
        if now_ms - since_ms >= stream.between(*STEADY_MS) << min(strike.number, MOST_DOUBLINGS):
            self._turns[subject] += 1
            self._locks[lock] = holder, now_ms
            if self._only is None or strike in self._only:
                self._strike(strike, holder, command_pid, stream.between(*PAUSE_MS))

    def _strike(self, strike: Injection, holder: LeasedKey, command_pid: int, for_ms: int) -> None:
        """Pause first: a holder that runs would hear of its loss, and stop its work."""
        client = self._clients.get(holder, "")
        call = ProgramCall(api="zraft", client=client, name="lease", keys=[holder.key])
        call.stamp()
        is_paused = client.startswith("pid ") and self._pauser.pause_descendant(
            command_pid, int(client.removeprefix("pid ")), PAUSE_HOLDER, for_ms
        )
        call.lease, call.ended, call.effect = holder.lease, holder, "was ended"
        try:
            call.revision, call.outcome = self._leases.revoke(holder.lease), "ok"
        except InvalidCommand:
            call.ended, call.effect = None, "had just ended"
        except Unavailable:
            call.ended, call.effect = None, "may have been ended"
        if is_paused:
            call.effect += f" during a pause of {for_ms} ms"
        call.number = self._records.next_number()
        self._records.write(call, PAUSE_HOLDER)
        self.struck.append(strike)
