"""A simulated client that deletes hundreds of keys with one command, and reads them meanwhile.

It writes the keys in batches of one transaction each, and deletes them by range or with their
lease. So whatever was retried or lost, each read must count whole batches. The store deletes
another number of keys in each step, so a read in the middle of the entry would not.
"""

from collections.abc import Callable
from functools import partial

from zraft.client.engine.pending import FinishedRequest
from zraft.machine.kv import commands
from zraft.machine.kv.results import decode_lease_result, decode_range_result
from zraft.protocol.client import Consistency, Reply
from zraft.testing.sim.clients.shell import ClientShell
from zraft.testing.sim.trace import Violation
lazy from zraft.testing.sim.scene import Scene

START, END = b"many/", commands.prefix_end(b"many/")
BATCH_KEYS = commands.MAX_OPERATIONS
BATCHES = (3, 5)
LEASE_MS = 3_600_000
READS = 12  # for each delete
READ_GAP_US = 5_000  # mean
COUNT = commands.encode_range(commands.Range(START, END, limit=1))
DELETES = (
    commands.encode_txn(commands.Txn([], [commands.DeleteAll(START, END)])),
    commands.encode_txn(commands.Txn([], [commands.DeleteRange(START, END)])),
)


class BulkClient(ClientShell):
    """Runs one bulk delete at a time, when the nemesis asks for it."""

    def __init__(self, scene: Scene, number: int) -> None:
        super().__init__(scene, number, scene.draws("client of bulk deletes"))
        self._handlers: dict[int, Callable[[Reply], None]] = {}
        self._retries: dict[int, Callable[[], None]] = {}
        self._is_busy = False
        self._lease = 0
        self._missing = 0  # batches

    @property
    def outstanding(self) -> int:
        """Requests that have not ended."""
        return len(self._handlers)

    def start(self) -> None:
        """Do nothing before `delete_many`."""

    def delete_many(self, on_delete: Callable[[], None]) -> bool:
        """Write many keys and delete them, unless that is under way; call `on_delete` between."""
        if self._is_busy:
            return False
        self._is_busy = True
        self._write(commands.encode_grant(LEASE_MS), partial(self._fill, on_delete))
        return True

    def _fill(self, on_delete: Callable[[], None], granted: Reply) -> None:
        self._lease = decode_lease_result(granted.body).lease
        self._missing = self._draws.between(*BATCHES)
        for first in range(0, self._missing * BATCH_KEYS, BATCH_KEYS):
            keys = (b"%s%03d" % (START, first + number) for number in range(BATCH_KEYS))
            puts = [commands.Set(key, b"", self._lease) for key in keys]
            self._write(
                commands.encode_txn(commands.Txn([], puts)), partial(self._on_filled, on_delete)
            )

    def _on_filled(self, on_delete: Callable[[], None], _: Reply) -> None:
        self._missing -= 1
        if self._missing:
            return
        self._is_busy = False
        delete = self._draws.pick((*DELETES, commands.encode_revoke(self._lease)))
        self._submit(delete, Consistency.WRITE, lambda _: None)
        self._read(READS)
        on_delete()

    def _read(self, left: int) -> None:
        draws = self._draws
        consistency = draws.pick((Consistency.LINEARIZABLE, Consistency.STALE))
        target = f"n{draws.pick(self._ids)}" if draws.chance(0.7) else None
        self._submit(COUNT, consistency, _check_count, target)
        if left > 1:
            self._scheduler.after(1 + draws.exponential(READ_GAP_US), self._read, left - 1)

    def _write(self, body: bytes, on_ok: Callable[[Reply], None]) -> None:
        """Repeat a write until it succeeds."""
        request_id = self._submit(body, Consistency.WRITE, on_ok)
        if request_id is not None:
            self._retries[request_id] = partial(self._write, body, on_ok)

    def _submit(
        self,
        body: bytes,
        consistency: Consistency,
        on_ok: Callable[[Reply], None],
        target: str | None = None,
    ) -> int | None:
        if self.quiet:
            return None
        request_id = self._request(body, consistency, target=target)
        self._handlers[request_id] = on_ok
        self._scheduler.events += 1
        self._scheduler.after(1, self._pump)  # the core may be handing out results
        return request_id

    def _finish(self, finished: FinishedRequest) -> None:
        on_ok = self._handlers.pop(finished.request_id)
        retry = self._retries.pop(finished.request_id, None)
        if isinstance(finished.outcome, Reply):
            on_ok(finished.outcome)
        elif retry is not None:
            self._scheduler.after(self._plan.think_us, retry)


def _check_count(reply: Reply) -> None:
    total = decode_range_result(reply.body).total
    if total % BATCH_KEYS:
        raise Violation(f"a read at {reply.index} sees half of a bulk delete: {total} keys")
