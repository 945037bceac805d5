"""The workloads of `zraft check run`."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import accumulate, pairwise
from pathlib import Path
from typing import NamedTuple, Protocol

from zraft import clock
from zraft.client.sync.client import Client
from zraft.errors import Compacted, TimedOut
from zraft.testing.checker.history import Operation, encode_operation, read_history
from zraft.testing.checker.linearizability import CheckResult, check_history
from zraft.testing.checker.store import StoreResult, check_store
from zraft.testing.checker.store_history import (
    Delivered,
    Scan,
    Txn,
    WatchResponse,
    encode_line,
    read_store_history,
)
from zraft.testing.kv_workload import PREFIX, encode, item_of, with_answer
from zraft.testing.live.loads import load, store_load, thread_load
from zraft.testing.live.loads.load import recorded_value
from zraft.testing.live.loads.recipe_load import QUEUE

CHECK_TIMEOUT_MS = 300_000
CLAIMS_END_S = 10.0
ETCD_LOAD = "zraft.testing.live.loads.etcd_load"  # not imported here: it needs the extra `etcd`

Verdict = CheckResult | StoreResult


class Roles(NamedTuple):
    """The numbers of a run's clients, by what they do: see `LoadSpec`."""

    watchers: list[int]
    holders: list[int]
    workers: list[int]
    clients: list[int]


class Judge(Protocol):
    """Checks the history in a file. With `clock_faults`, a lease may end at any time."""

    def __call__(self, path: Path, /, *, clock_faults: bool = False) -> Verdict: ...


class Workload(NamedTuple):
    """A load program, its final reads, its checker, and the percentage of clients in each role."""

    module: str  # the program of a load process
    read_last: Sequence[Callable[[Client, Sequence[str], int], Iterator[bytes]]]
    """Final reads. Each takes the nodes and the key count, and yields history lines."""
    judge: Judge
    watching: int = 0
    holding: int = 0
    working: int = 0
    enough_per_s: int = 20
    """Required successes per second. Holding a lock or doing a job takes several requests."""
    etcd_module: str | None = None
    """The load program that uses the etcd gateways, if etcd's API can express the workload."""
    checks_progress: bool = False

    def deal(self, clients: int) -> Roles:
        """Assign roles to `clients` clients; those without a special role write."""
        shares = accumulate((0, self.watching, self.holding, self.working))
        borders = [clients * percent // 100 for percent in (*shares, 100)]
        return Roles._make([*range(begin, end)] for begin, end in pairwise(borders))


def _last_of_registers(client: Client, _: Sequence[str], keys: int) -> Iterator[bytes]:
    """Read every key again, which reveals any lost acknowledged write."""
    for number in range(keys):
        key = f"k{number}"
        invoke_ns = clock.monotonic_ns()
        last = client.kv.entry(key)
        yield encode_operation(
            Operation(
                process="last",
                op="get",
                key=key,
                output=None if last.item is None else recorded_value(last.item.value),
                invoke_ns=invoke_ns,
                return_ns=clock.monotonic_ns(),
                status="ok",
                note={"node": last.node, "index": last.index, "term": last.term},
            )
        )


def _last_of_store(client: Client, nodes: Sequence[str], _: int) -> Iterator[bytes]:
    """Read all keys, and the retained watch history of each node."""
    read = Txn(
        process="last", then=[Scan(PREFIX)], invoke_ns=clock.monotonic_ns(), status="unknown"
    )
    answer = client.call(*encode(read))
    read = with_answer(read, answer.body, clock.monotonic_ns())
    yield encode_line(read)
    for node in nodes:
        through = 1
        while through < read.revision:
            asked_ns = clock.monotonic_ns()
            try:
                response = next(
                    client.kv.changes(PREFIX, from_revision=through + 1, within=0, at=node)
                )
            except Compacted as error:
                through = error.oldest - 1
                continue
            yield encode_line(
                WatchResponse(
                    process=f"last of {node}",
                    prefix=PREFIX,
                    after=through,
                    through=response.through,
                    newest=response.revision,
                    events=[item_of(event) for event in response.events],
                    invoke_ns=asked_ns,
                    return_ns=clock.monotonic_ns(),
                )
            )
            through = response.through


def _last_of_queue(client: Client, *_: object) -> Iterator[bytes]:
    """Drain the queue. A job that never becomes visible is reported as lost."""
    queue = client.queue(QUEUE)
    with suppress(TimedOut):
        while queue.size():
            invoke_ns = clock.monotonic_ns()
            with queue.consume(timeout=CLAIMS_END_S) as job:
                delivered = Delivered(
                    process="last",
                    name=job.value,
                    token=job.token,
                    invoke_ns=invoke_ns,
                    return_ns=clock.monotonic_ns(),
                    until_ns=clock.monotonic_ns(),
                    status="ok",
                )
            yield encode_line(delivered)


def _check_registers(path: Path, *, clock_faults: bool = False) -> CheckResult:
    del clock_faults  # linearizability depends on no clock of a node
    return check_history(read_history(path), timeout_ms=CHECK_TIMEOUT_MS)


def _check_store(path: Path, *, clock_faults: bool = False) -> StoreResult:
    return check_store(read_store_history(path), clock_faults=clock_faults)


WORKLOADS = {
    "register": Workload(
        load.__name__, [_last_of_registers], _check_registers, etcd_module=ETCD_LOAD
    ),
    "threads": Workload(
        thread_load.__name__, [_last_of_registers], _check_registers, checks_progress=True
    ),
    "txn": Workload(
        store_load.__name__, [_last_of_store], _check_store, etcd_module=store_load.__name__
    ),
    "watch": Workload(
        store_load.__name__,
        [_last_of_store],
        _check_store,
        watching=75,
        etcd_module=store_load.__name__,
    ),
    "lock": Workload(store_load.__name__, [], _check_store, holding=100, enough_per_s=5),
    "queue": Workload(
        store_load.__name__, [_last_of_queue], _check_store, working=100, enough_per_s=5
    ),
    "mixed": Workload(
        store_load.__name__,
        [_last_of_store, _last_of_queue],
        _check_store,
        watching=50,
        holding=20,
        working=10,
    ),
}
