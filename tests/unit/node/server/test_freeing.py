"""Changes that the history has dropped leave a node's memory."""

from tests.support.server_bench import ServerBench
from zraft.core.model import Settings
from zraft.machine.base import Ctx
from zraft.machine.kv.commands import Put, Txn, encode_compact, encode_txn
from zraft.machine.kv.history import MAX_CHANGES, TXN_OPERATIONS, Bounds
from zraft.machine.kv.keyspace import CLEANED_PER_STEP
from zraft.machine.kv.store import KV
from zraft.machine.levels import NEWEST


def rewrite(count):
    """Return a command that puts this many keys."""
    puts = [Put(b"%d" % number, b"value") for number in range(count)]
    parts = [puts[at : at + TXN_OPERATIONS] for at in range(0, count, TXN_OPERATIONS)]
    return encode_txn(Txn([], [Txn([], part) for part in parts]))


def kept(store):
    return sum(len(keys) for keys, _ in store._keys.history.dropped)


def test_large_transactions_free_as_much_as_they_drop():
    store, command = KV(), rewrite(2 * CLEANED_PER_STEP)
    store.level = NEWEST.number
    store.apply(Ctx(1, 1, 0), store.maintenance_command(0, Bounds(10, txn_operations=1024)))
    for index in range(2, 80):
        store.apply(Ctx(index, 1, 0), command)
        assert kept(store) <= 4 * MAX_CHANGES


def test_an_idle_node_frees_what_a_compaction_has_dropped():
    bench = ServerBench(3, settings=Settings(level=NEWEST.number))
    bench.run_for(1000)
    stores = [server.replica.machine for server in bench.servers.values()]
    for _ in range(20):
        bench.request(bench.leader(), rewrite(400))
    bench.settle()
    compaction = bench.request(bench.leader(), encode_compact(stores[0].revision))
    bench.run_for(200)
    assert not bench.only_answer(compaction).code
    assert [*map(kept, stores)] == [0, 0, 0]
