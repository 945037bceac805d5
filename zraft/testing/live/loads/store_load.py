"""The load process for store workloads: clients that run transactions, and watchers.

    python -m zraft.testing.live.loads.store_load SPEC          SPEC: a LoadSpec as JSON

Each client has an `AsyncClient`, or a client of the etcd gateways, in one event loop. Writers run
multi-key transactions, read current and historical values, hold leases, and occasionally compact
the store. Some watchers disconnect and later resume, or use a single node. The first watcher, the
auditor, covers all keys from the first revision, because only watch events reveal the outcome of an
unacknowledged write. The lock and queue clients are in `recipe_load`.

When the load is stopped, the writers finish first. The watchers continue until they have received
everything that this process wrote.

Input and output are those of `zraft.testing.live.loads.load`.
"""

import asyncio
import contextlib
import os
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import BinaryIO

import msgspec
from msgspec.structs import replace

from zraft import clock
from zraft.errors import Compacted, InvalidCommand, RequestError
from zraft.testing.checker.store_history import Lease, Line, Txn, WatchResponse, encode_line
from zraft.testing.kv_workload import PREFIX, TxnGenerator
from zraft.testing.live.loads.load import (
    CHANCE_OWN_NODE,
    REPORT_EVERY_MS,
    STDIN,
    STDOUT,
    Counts,
    LoadSpec,
)
from zraft.testing.live.loads.recipe_load import LockUser, PausingClient, QueueUser, outcome_of
from zraft.testing.live.loads.store import Changes, NativeStore, Store
from zraft.testing.rng import RandomStream
lazy from zraft.testing.live.loads.etcd_client import EtcdClient  # needs the extra `etcd`
lazy from zraft.testing.live.loads.etcd_store import EtcdStore

TTL_MS = (300, 1500)
CHANCE_LEASE = 0.02  # per request, that a writer without a lease takes one
CHANCE_RENEW = 0.05
CHANCE_GUARDED = 0.3  # through a gateway, which has a path of its own for these
COMPACT_EVERY_MS = 4_000
CHANCE_LEAVE = 0.02  # per response, that a watcher disconnects
AWAY_MS = 500
RETRY_S = 0.02


class StoreHistoryWriter:
    """Writes the history file and counts outcomes."""

    def __init__(self, file: BinaryIO) -> None:
        self.counts = Counts()
        self.written = 1
        """The newest revision that a writer here has seen."""
        self.audited = 1
        """The revision up to which the auditor has received all events."""
        self.modified: dict[str, int] = {}
        """By key, its revision as the auditor knows it; 0 after a delete."""
        self._file = file

    def write(self, line: Line) -> None:
        """Add a line."""
        self._file.write(encode_line(line) + b"\n")
        if not isinstance(line, WatchResponse):
            setattr(self.counts, line.status, getattr(self.counts, line.status) + 1)

    def tell(self) -> None:
        """Flush the history and print the counts."""
        self._file.flush()
        with contextlib.suppress(BrokenPipeError):  # the run was killed; stdin is closed too
            os.write(STDOUT, msgspec.json.encode(self.counts) + b"\n")


class TxnClient:
    """A client with one request at a time. It takes a new name after an unknown outcome."""

    def __init__(
        self, spec: LoadSpec, number: int, store: Store, recorder: StoreHistoryWriter
    ) -> None:
        self._spec = spec
        self._number = number
        self._store = store
        self._recorder = recorder
        self._draws = RandomStream(spec.seed, f"writer {number}")
        self._user = TxnGenerator(self._draws, number, spec.keys)
        self._incarnation = 0
        self._ttl_ms = 0
        self._compact_at = 1  # the revision to compact next
        self._compact_ms = 0

    async def work(self, stop: asyncio.Event) -> None:
        """Run transactions until `stop` is set."""
        draws = self._draws
        while not stop.is_set():
            due_ms = clock.now_ms() + self._spec.interval_ms
            if draws.chance(CHANCE_RENEW if self._user.lease else CHANCE_LEASE):
                await self._hold()
            if self._number == self._spec.clients[0] and self._compact_ms <= clock.now_ms():
                await self._compact()
            await self._run_txn()
            await asyncio.sleep(max(0, due_ms - clock.now_ms()) / 1000)

    async def _compact(self) -> None:
        with contextlib.suppress(RequestError):  # already compacted, or the cluster is unavailable
            await self._store.compact(self._compact_at)
        self._compact_at = self._recorder.audited
        self._compact_ms = clock.now_ms() + COMPACT_EVERY_MS

    def _draw(self) -> Txn:
        process, now_ns = f"c{self._number}.{self._incarnation}", clock.monotonic_ns()
        if self._spec.etcd_urls and self._draws.chance(CHANCE_GUARDED):
            return self._user.draw_guarded_put(process, now_ns, self._recorder.modified)
        return self._user.draw(process, now_ns)

    async def _run_txn(self) -> None:
        txn, draws = self._draw(), self._draws
        node = draws.pick(self._spec.nodes) if draws.chance(CHANCE_OWN_NODE) else None
        try:
            txn = await self._store.execute(txn, node)
        except RequestError as error:
            note: dict[str, object] = {"error": error.what, "why": error.why}
            if outcome_of(error) == "unknown":
                self._incarnation += 1
                self._recorder.write(replace(txn, note=note))
            else:
                if isinstance(error, InvalidCommand):
                    self._user.lease = 0  # the lease expired
                ended_ns = clock.monotonic_ns()
                self._recorder.write(replace(txn, status="fail", return_ns=ended_ns, note=note))
            return
        self._user.learn(txn)
        self._recorder.written = max(self._recorder.written, txn.revision)
        self._recorder.write(txn)

    async def _hold(self) -> None:
        """Take a lease or renew it; an expired one is replaced on the next call."""
        lease, invoke_ns = self._user.lease, clock.monotonic_ns()
        try:
            if not lease:
                lease, self._ttl_ms = await self._store.grant(self._draws.between(*TTL_MS))
            elif not await self._store.renew(lease):
                self._user.lease = 0
                return
        except RequestError:
            self._user.lease = 0  # the lease, if granted, is left to expire
            return
        self._user.lease = lease
        self._recorder.write(
            Lease(
                process=f"c{self._number}",
                lease=lease,
                ttl_ms=self._ttl_ms,
                invoke_ns=invoke_ns,
                return_ns=clock.monotonic_ns(),
                status="ok",
            )
        )


class WatchClient:
    """A client that watches a prefix. After a `Compacted` error it restarts under a new name."""

    def __init__(
        self, spec: LoadSpec, number: int, store: Store, recorder: StoreHistoryWriter
    ) -> None:
        self._spec = spec
        self._number = number
        self._store = store
        self._recorder = recorder
        self._draws = RandomStream(spec.seed, f"watcher {number}")
        self._incarnation = 0
        self._prefix = PREFIX + (
            str(self._draws.below(spec.keys)) if self._draws.chance(0.5) else ""
        )
        self._through: int | None = None  # None: start at the current revision
        self._is_auditor = number == min(spec.watchers)
        if self._is_auditor:
            self._prefix, self._through = PREFIX, 1

    async def work(self, last: asyncio.Future[int]) -> None:
        """Watch until `last` is set and all events up to that revision have arrived."""
        while not (last.done() and self._through is not None and self._through >= last.result()):
            draws = self._draws
            node = draws.pick(self._spec.nodes) if draws.chance(CHANCE_OWN_NODE) else None
            changes = self._store.watch(self._prefix, self._through, node)
            try:
                async with contextlib.aclosing(changes):
                    await self._listen(changes, last)
            except Compacted as error:
                self._incarnation += 1
                self._through = error.oldest - 1
            except RequestError:
                await asyncio.sleep(RETRY_S)
                continue  # resume at the same revision, perhaps on another node
            if not last.done():
                await asyncio.sleep(draws.below(AWAY_MS) / 1000)

    async def _listen(self, changes: AsyncIterator[Changes], last: asyncio.Future[int]) -> None:
        invoke_ns = clock.monotonic_ns()
        while True:
            response = await anext(changes)
            self._recorder.write(
                WatchResponse(
                    process=f"w{self._number}.{self._incarnation}",
                    prefix=self._prefix,
                    after=response.through if self._through is None else self._through,
                    through=response.through,
                    newest=response.newest,
                    events=response.events,
                    invoke_ns=invoke_ns,
                    return_ns=clock.monotonic_ns(),
                    note=response.note,
                )
            )
            self._through = response.through
            if not response.events and response.through == response.newest:  # a subscription ends
                invoke_ns = clock.monotonic_ns()
            if self._is_auditor:
                self._recorder.audited = response.through
                for item in response.events:
                    self._recorder.modified[item.key] = item.modified if item.version else 0
            if self._draws.chance(CHANCE_LEAVE) or (
                last.done() and response.through >= last.result()
            ):
                return


async def run(spec: LoadSpec, recorder: StoreHistoryWriter) -> None:
    """Run all clients until stdin closes and the watchers have caught up."""
    loop = asyncio.get_running_loop()
    stop, last = asyncio.Event(), loop.create_future()
    loop.add_reader(STDIN, stop.set)
    async with AsyncExitStack() as clients, asyncio.TaskGroup() as tasks:

        async def client() -> PausingClient:
            one = PausingClient(spec.cluster, timeout=spec.timeout_ms / 1000, once=False)
            clients.push_async_callback(one.close)
            return one

        async def store(number: int) -> Store:
            return (
                _etcd_store(spec, number, clients)
                if spec.etcd_urls
                else NativeStore(await client())
            )

        reporting = tasks.create_task(_report_periodically(recorder))
        watching = [
            tasks.create_task(WatchClient(spec, number, await store(number), recorder).work(last))
            for number in spec.watchers
        ]
        writing = [
            tasks.create_task(TxnClient(spec, number, await store(number), recorder).work(stop))
            for number in spec.clients
        ]
        for number in (*spec.holders, *spec.workers):
            kind = LockUser if number in spec.holders else QueueUser
            user = kind(spec.seed, number, await client(), recorder.write)
            writing.append(tasks.create_task(user.work(stop)))
        await stop.wait()
        loop.remove_reader(STDIN)
        await asyncio.gather(*writing)
        last.set_result(recorder.written)
        await asyncio.gather(*watching)
        reporting.cancel()
    recorder.tell()


def _etcd_store(spec: LoadSpec, number: int, clients: AsyncExitStack) -> Store:
    client = EtcdClient(spec.etcd_urls, number, spec.timeout_ms)
    clients.callback(client.close)
    return EtcdStore(client)


async def _report_periodically(recorder: StoreHistoryWriter) -> None:
    while True:
        recorder.tell()
        await asyncio.sleep(REPORT_EVERY_MS / 1000)


def main() -> None:
    """Run the `LoadSpec` given on the command line."""
    spec = msgspec.json.decode(sys.argv[1], type=LoadSpec)
    with Path(spec.path).open("wb") as file:
        asyncio.run(run(spec, StoreHistoryWriter(file)))


if __name__ == "__main__":
    main()
