"""Three processes with PySyncObj's replicated dict or a class, with its journal on disk.

PySyncObj has no clients: the load runs inside the leader, in the thread that ticks, which spares it
all waiting for Python's lock. Its speed depends much on how often it sends, so several settings
compete, and the best one counts.

As a program, it is one node: `<dict or bank> <period in ms> <directory> <own address> <other
addresses…>`. It answers each line with a load by a tally, or by an empty line if it does not lead.
"""

import contextlib
import importlib
import importlib.metadata
import select
import sys
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import msgspec

from scripts.benchmarks.compare.contenders import (
    NODES,
    STEP_MS,
    Measure,
    Sample,
    free_addresses,
    sample,
)
from scripts.benchmarks.helper import Helper, say
from scripts.benchmarks.place import Place, cpu_seconds
from tests.cluster.harness import wait_until
from zraft import clock
from zraft.testing.bench.generator import Load, Tally, succeeded

INSTALL = ".venv/bin/python3 -m pip install pysyncobj"
MODULE = "scripts.benchmarks.compare.syncobj"
SETTINGS = {"no batches": 0, "1 ms batches": 1, "5 ms batches": 5}
"""How often it sends, in ms; by default it does every 100 ms."""
TICK_S = 0.001
FOLLOWER_TICK_S = 0.05  # a message ends it


def version() -> str | None:
    """Return its version; None if it is not installed."""
    try:
        return f"PySyncObj {importlib.metadata.version('pysyncobj')}"
    except importlib.metadata.PackageNotFoundError:
        return None


@contextlib.contextmanager
def contender(place: Place, *, period_ms: int, has_bank: bool = False) -> Iterator[Measure]:
    """Start the nodes, and wait for a leader. With `has_bank`, a write is a transfer."""
    state = "bank" if has_bank else "dict"
    addresses = free_addresses(NODES)
    with contextlib.ExitStack() as stack:
        nodes = []
        for own in addresses:
            directory = str(place.make("syncobj"))
            words = [state, str(period_ms), directory, own, *({*addresses} - {own})]
            nodes.append(stack.enter_context(Helper(MODULE, words)))
        pids = [node.pid for node in nodes]

        def on_leader(load: Load) -> Sample | None:
            for node in nodes:
                before_s = cpu_seconds(pids)
                if line := node.ask(msgspec.json.encode(load).decode(), timeout_ms=STEP_MS):
                    tally = succeeded([msgspec.json.decode(line, type=Tally)])
                    return sample(tally.writes, tally.until_s, cpu_seconds(pids) - before_s, 0)
            return None

        def measure(load: Load) -> Sample:
            return wait_until("PySyncObj has a leader", lambda: on_leader(load), timeout_ms=STEP_MS)

        measure(Load(duration_ms=300))
        yield measure


def _write(node: Any, write: Callable[..., None], load: Load) -> Tally:
    """Keep writes outstanding. Each one that ends starts the next, within the same tick."""
    assert load.duration_ms is not None
    tally, value, start_ns = Tally(), b"v" * load.size_bytes, clock.monotonic_ns()
    end_ns, sent, ended = start_ns + load.duration_ms * 1_000_000, 0, 0

    def send(now_ns: int) -> None:
        nonlocal sent
        sent += 1
        write(load.key(sent), value, callback=partial(on_end, now_ns))

    def on_end(sent_ns: int, _result: object, reason: int) -> None:
        nonlocal ended
        ended += 1
        now_ns = clock.monotonic_ns()
        if reason:
            tally.failed, tally.error = tally.failed + 1, f"PySyncObj's FAIL_REASON {reason}"
            return
        tally.writes.add(now_ns - sent_ns)
        if now_ns < end_ns:
            send(now_ns)

    for _ in range(load.outstanding):
        send(start_ns)
    while ended < sent:
        node.doTick(TICK_S)
    tally.until_s = (clock.monotonic_ns() - start_ns) / 1e9
    return tally


def _bank(library: Any) -> tuple[Any, Callable[..., None]]:
    """Return the class `bank.Bank` for PySyncObj, and a function that sends a transfer."""

    class Bank(library.SyncObjConsumer):
        def __init__(self) -> None:
            super().__init__()
            self.accounts: dict[str, int] = {}

        @library.replicated
        def transfer(self, source: str, target: str, amount: int) -> int:
            self.accounts[source] = self.accounts.get(source, 0) - amount
            self.accounts[target] = self.accounts.get(target, 0) + amount
            return self.accounts[target]

    bank = Bank()
    return bank, lambda key, _value, callback: bank.transfer(key, "shop", 1, callback=callback)


def main() -> None:
    """Run one node."""
    state, period_ms, directory, own, *others = sys.argv[1:]
    library = importlib.import_module("pysyncobj")  # not a dependency, so mypy does not know it
    store = importlib.import_module("pysyncobj.batteries").ReplDict()
    store, write = _bank(library) if state == "bank" else (store, store.set)
    settings = library.SyncObjConf(
        autoTick=False,
        appendEntriesUseBatch=int(period_ms) > 0,
        appendEntriesPeriod=int(period_ms) / 1000 or 0.1,
        journalFile=f"{directory}/journal",
        fullDumpFile=f"{directory}/dump",
        logCompactionMinEntries=200_000,  # about as often as zraft takes a snapshot
        connectionRetryTime=0.1,
        sendBufferSize=1 << 20,
        recvBufferSize=1 << 20,
    )
    node = library.SyncObj(own, others, settings, consumers=[store])
    while True:
        node.doTick(FOLLOWER_TICK_S)
        if select.select([sys.stdin], [], [], 0)[0]:
            line = sys.stdin.readline()
            if not line:
                return
            if node._isLeader() and all(map(node.isNodeConnected, node.otherNodes)):
                tally = _write(node, write, msgspec.json.decode(line, type=Load))
                say(msgspec.json.encode(tally).decode())
            else:
                say("")


if __name__ == "__main__":
    main()
