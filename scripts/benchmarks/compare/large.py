"""The part `large`: what operators do with a large store, in zraft and in etcd.

Each store is filled once. In each round its follower restarts, misses writes to 5 % of the keys,
and catches up from a snapshot. `etcdctl snapshot save` follows those writes, so no file is reused.
"""

import contextlib
import gc
import random
import sys
import time
from collections.abc import Iterable, Iterator
from itertools import cycle, islice, pairwise
from pathlib import Path

from scripts.benchmarks.command import tell
from scripts.benchmarks.compare.contenders import versions
from scripts.benchmarks.compare.pairs import (
    BEHIND,
    EtcdPair,
    Pair,
    Puts,
    ZraftPair,
    call_all,
    etcdctl,
)
from scripts.benchmarks.compare.rounds import Plan, Result, in_turns
from scripts.benchmarks.compare.shell import METER
from scripts.benchmarks.memory import resident_mb
from scripts.benchmarks.place import cpu_seconds
from tests.conformance import programs
from tests.conformance.etcdctl import environment
from tests.conformance.processes import eventually, output_of
from tests.support.kv_store import Store
from zraft.etcd.rpc.messages import pb
from zraft.machine.hashing import MASK, MULTIPLIER
from zraft.machine.kv.commands import encode_bounds, encode_compact, encode_put
from zraft.machine.kv.history import Bounds

KEYS = 200_000
VALUE_BYTES = 1_024
CHANGED_ONE_IN = 20
HISTORY_MIB = 256
TXN_PUTS = 15  # fit into one frame
TIMEOUT_S = 1_800

_NOISE = random.Random(1).randbytes(1 << 20)


def large(plan: Plan) -> Result:
    """Snapshots, scans, backups and restarts."""
    programs.etcd()
    programs.etcdctl()
    keys, path = plan.scaled(KEYS), plan.place.data / "saved"
    size = f"{keys:,} keys with {_data_mb(keys):,.0f} MB of data."
    result = Result(notes=[f"{versions('etcd')}.", size])
    with contextlib.ExitStack() as stack:
        pairs = {"zraft": ZraftPair(plan.place, stack), "etcd": EtcdPair(plan.place, stack)}
        for name, pair in pairs.items():
            tell(f"{name}: writing {size}")
            _catch_up(pair)
            pair.act("pause")  # a snapshot is the cheaper way to fill it
            pair.fill(_batches(keys))
            pair.cut_log()
            pair.act("resume")
            _catch_up(pair)
        for number, (name, pair) in in_turns(plan, [*pairs.items()]):
            for row, value in _round(pair, keys, number, path):
                result.add(row, name, value)
    history_mib = min(HISTORY_MIB, plan.scaled(HISTORY_MIB))
    row = f"longest step of a snapshot with {history_mib} MiB of history, CPU ms"
    result.add(row, "zraft", _longest_step_ms(keys, history_mib))
    return result


def _round(pair: Pair, keys: int, number: int, path: Path) -> Iterator[tuple[str, float]]:
    pair.act("restart")
    _catch_up(pair)
    follower, received, data_mb = pair.pids[1], pair.received(), _data_mb(keys)
    yield "a restart, CPU s", cpu_seconds([follower])
    yield "memory of that node ÷ data", resident_mb(follower)[0] / data_mb

    pair.act("pause")
    changed = range(number, keys, CHANGED_ONE_IN)
    _overwrite(pair, islice(cycle(changed), max(len(changed), BEHIND)))
    began_s = time.monotonic()
    _, backup_mb = _usage(etcdctl(pair.url, "snapshot", "save", str(path)), environment())
    yield "`etcdctl snapshot save`, s", time.monotonic() - began_s
    assert path.stat().st_size > keys * VALUE_BYTES
    path.unlink()
    pair.act("resume")
    _catch_up(pair)
    assert pair.received() > received, "the follower caught up without a snapshot"
    leader, follower = pair.pids
    ratio = resident_mb(follower)[1] / resident_mb(leader)[0]
    yield "a follower that gets a snapshot, peak memory ÷ the leader's memory", ratio

    if backup := pair.backup(str(path)):
        _, backup_mb = _usage(backup, pair.environ)
        path.unlink()
    yield "saving a backup, peak memory ÷ data", backup_mb / data_mb
    for form in ("JSON", "a table"):
        took_s, _ = _usage(pair.scan("/0/", as_json=form == "JSON"), pair.environ)
        yield f"a scan of {min(keys, KEYS):,} keys as {form}, CPU s", took_s


def _key(number: int) -> bytes:
    """Keys are not written in their order. A prefix has `KEYS`: etcdctl cannot read 2 GB."""
    return b"/%d/%016x" % (number // KEYS, number * MULTIPLIER & MASK)


def _value(number: int) -> bytes:
    start = number * MULTIPLIER % (len(_NOISE) - VALUE_BYTES)
    return _NOISE[start : start + VALUE_BYTES]


def _data_mb(keys: int) -> float:
    return keys * (len(_key(0)) + VALUE_BYTES) / 1e6


def _batches(keys: int) -> Iterator[Puts]:
    for begin in range(0, keys, TXN_PUTS):
        yield [(_key(number), _value(number)) for number in range(keys)[begin : begin + TXN_PUTS]]


def _overwrite(pair: Pair, numbers: Iterable[int]) -> None:
    puts = (pb.PutRequest(key=_key(number), value=_value(number + 1)) for number in numbers)
    call_all(pair.url, "KV/Put", (put.SerializeToString() for put in puts))


def _catch_up(pair: Pair) -> None:
    eventually("the follower has caught up", pair.has_caught_up, timeout_s=TIMEOUT_S)


def _usage(command: list[str], environ: dict[str, str]) -> tuple[float, ...]:
    """Run a command, and return its processor time in seconds and its peak memory in MB."""
    metered = [sys.executable, "-S", "-c", METER, *command]
    return tuple(map(float, output_of(metered, env=environ, timeout=TIMEOUT_S).split()))


def _longest_step_ms(keys: int, history_mib: int) -> float:
    """Time the snapshot of a store in this process, which has compacted all that it froze."""
    store, draw, overwrites = Store(), random.Random(1), (history_mib << 20) // VALUE_BYTES
    bounds = Bounds(age_ms=1 << 40, history_bytes=history_mib << 20, max_bytes=1 << 40)
    gc.disable()  # as in a node
    try:
        store.apply(encode_bounds(bounds))
        for number in (*range(keys), *draw.choices(range(keys), k=overwrites)):
            store.apply(encode_put(_key(number), _value(number)))
        chunks = store.kv.snapshot()
        store.apply(encode_compact(store.kv.revision))
        for _ in range(overwrites // 100):  # each command frees a part of the store's own copy
            store.put(b"k", b"")
        times_s = [time.thread_time(), *(time.thread_time() for _ in chunks)]
        del chunks
        times_s.append(time.thread_time())
    finally:
        gc.enable()
    return 1000 * max(after - before for before, after in pairwise(times_s))
