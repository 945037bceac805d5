"""The faults of calls without processes: the supervisor's file, plan, counters and record."""

import asyncio
import json
import os
import re

import pytest

from zraft.errors import ControlError
from zraft.faults.calls import leases, records
from zraft.faults.calls.armed import calls_dir, read_armed
from zraft.faults.calls.call import LeasedKey, Lost, ProgramCall
from zraft.faults.calls.injections import RUN_OWNER, read_injections, restrict, subject_of
from zraft.faults.calls.interceptor import Interceptor
from zraft.faults.calls.kinds import TIMED_FAULTS
from zraft.faults.calls.plan import strikes
from zraft.faults.calls.store import Store, queue_prefix
from zraft.machine.kv import commands
from zraft.machine.kv.results import encode_result
from zraft.protocol.node import CallSelector
from zraft.protocol.supervisor import HealFaults, PutFault
from zraft.system import processes
from zraft_supervisor.faults import FaultRegistry

HOUR_MS = 3_600_000


class Host:
    """A store with one lock. `meanwhile` runs when a fault first waits."""

    def __init__(self):
        self.holder, self.revoked, self.spawned, self.meanwhile = None, [], [], []
        self.written = []

    async def sleep(self, _duration_ms):
        while self.meanwhile:
            await self.meanwhile.pop()()

    async def ask(self, body, consistency):
        if consistency == 0:
            self.written.append(body)
            self.revoked.append(commands.decode_command(body).lease)
            self.holder = None
            return encode_result((9, 1, False))
        items = [(self.holder.key, b"", 2, 2, 1, self.holder.lease)] if self.holder else []
        return encode_result((9, items, len(items), False))

    def spawn(self, work):
        self.spawned.append(work)


class Bench:
    def __init__(self, directory):
        self.supervisor_dir = directory / "supervisor"
        self.supervisor_dir.mkdir(parents=True)
        self.host, self.nodes = Host(), {}
        self.restart_supervisor()

    def restart_supervisor(self):
        self.registry = FaultRegistry(self.supervisor_dir.parent, None, None, lambda *_, **__: None)

    def put(self, kind, *, delay_ms=0, lease="", id="", by="cli", **calls):
        choice = CallSelector(**calls)
        request = PutFault(
            kind=kind, links=[], calls=choice, delay_ms=delay_ms, lease=lease, id=id, by=by
        )
        return self.registry.put(request)

    async def serve(self, name="put", key=b"k", *, node="n1", lease=0, applied=True, timeout_ms=0):
        if node not in self.nodes:
            self.nodes[node] = Interceptor(self.supervisor_dir, node, "etcd", self.host)
        interceptor = self.nodes[node]
        interceptor.reread()
        call = ProgramCall(
            api="etcd", client="c", name=name, keys=[key], lease=lease, is_write=name != "range"
        )
        interceptor.begin(call)
        try:
            await interceptor.before(call, timeout_ms)
            call.outcome, call.applied = "ok", applied if call.is_write else None
            call.revision = 9
            if lease:
                call.leased = self.host.holder = LeasedKey(key, lease)
            await interceptor.after(call)
        except Lost:
            call.fail("lost")
        finally:
            interceptor.finish(call)
        return call


@pytest.fixture
def bench(tmp_path):
    return Bench(tmp_path)


def numbers(seed, kind, series, through):
    return [n for n in range(1, through + 1) if strikes(seed, kind, series).any_between(n - 1, n)]


async def lost_writes(bench, count, *, noise):
    lost = []
    for number in range(1, count + 1):
        for _ in range(noise):
            await bench.serve("range")
            await bench.serve("txn", applied=False)
            await bench.serve("keepalive")
        if (await bench.serve(node=f"n{number % (noise + 1)}")).error:
            lost.append(number)
    return lost


def test_a_seed_strikes_the_same_writes_whatever_else_a_program_sends(tmp_path):
    found = []
    for noise in (0, 2):
        bench = Bench(tmp_path / str(noise))
        bench.put("lose-reply", seed=7, times=0)
        found.append(asyncio.run(lost_writes(bench, 30, noise=noise)))
    assert found[0] == found[1] == numbers(7, "lose-reply", "writes", 30)


def test_seeds_differ_and_all_strike_early_but_spare_the_first_two_writes():
    plans = [numbers(seed, "lose-reply", "writes", 40) for seed in range(50)]
    assert {plan[0] for plan in plans} == {3, 4, 5, 6}
    assert len({*map(tuple, plans)}) > 40


def test_the_count_outlasts_the_supervisor_but_a_programs_fault_does_not(bench):
    bench.put("lose-reply", nth=3, times=2)
    bench.put("lose-request", key=b"other", lease="of a program")
    assert asyncio.run(lost_writes(bench, 3, noise=0)) == [3]
    bench.restart_supervisor()
    assert asyncio.run(lost_writes(bench, 3, noise=0)) == [1]
    (healed,) = bench.registry.heal(HealFaults()).call_faults
    assert (healed.rule.kind, healed.hits) == ("lose-reply", 2)
    assert not read_armed(bench.supervisor_dir).is_on


def test_faults_end_with_their_supervisor_and_with_a_boot(bench):
    bench.put("lose-reply", lease="of a program")
    path = bench.supervisor_dir / "faults.json"
    content = json.loads(path.read_text())
    assert (content["pid"], len(read_armed(bench.supervisor_dir).rules())) == (os.getpid(), 1)
    for change in ({"pid": (1 << 22) + 1}, {"boot_id": "another"}):
        path.write_text(json.dumps(content | change))
        assert not read_armed(bench.supervisor_dir).rules()


def test_the_faults_file_of_0_5_0_opens(bench):
    link = {"id": "f1", "kind": "one-way", "links": [["n1", "n2"]]}
    disk = {"id": "f2", "kind": "disk-full", "links": [], "nodes": ["n1"], "on": ["write"]}
    old = {"format": 2, "boot_id": processes.boot_id(), "last_id": 2, "healed": []}
    path = bench.supervisor_dir / "faults.json"
    path.write_text(json.dumps(old | {"faults": [link], "node_faults": [disk]}))
    bench.restart_supervisor()
    bench.put("cut-watch")
    assert [one.rule.id for one in bench.registry.all_faults().all_faults] == ["f1", "f2", "f3"]
    new = json.loads(path.read_text())
    assert (new["format"], len(new["faults"]), len(new["node_faults"])) == (3, 1, 1)


@pytest.mark.parametrize(
    "fields", [{"nth": 0}, {"times": -1}, {"call": "post"}, {"delay_ms": 0}, {"id": "../f1"}]
)
def test_invalid_input_is_refused(bench, fields):
    with pytest.raises(ControlError):
        bench.put("late-reply", **{"delay_ms": 1, **fields})
    assert not bench.registry.all_faults().all_faults


def test_a_write_under_a_lock_is_overtaken_by_the_next_holders(bench):
    order = []

    async def rival():
        await bench.serve(key=b"lock", lease=2)
        order.append(await bench.serve())

    async def program():
        await bench.serve(key=b"lock", lease=1)
        bench.host.meanwhile.append(rival)
        for _ in range(numbers(seed, "expire", "writes", 5)[0]):
            order.append(await bench.serve())

    seed = next(seed for seed in range(99) if numbers(seed, "expire", "holders", 3) == [3])
    bench.put("expire", seed=seed, times=0)
    asyncio.run(program())
    assert bench.host.revoked == [1]
    assert [call for call in order if call.fault] == order[-1:]
    assert "holder was ended at revision 9" in order[-1].effect
    assert not bench.host.meanwhile


def test_the_holder_that_a_write_waits_for_is_spared(bench):
    async def rival():
        await bench.serve(key=b"lock", lease=2)
        await bench.serve()

    async def program():
        await bench.serve(key=b"lock", lease=1)
        bench.host.meanwhile.append(rival)
        for _ in range(numbers(seed, "expire", "writes", 5)[0]):
            await bench.serve()
        assert bench.host.revoked == [1]
        bench.host.meanwhile.append(rival)
        await bench.serve(key=b"lock", lease=3)
        await bench.serve(key=b"lock", lease=4)

    seed = next(seed for seed in range(99) if numbers(seed, "expire", "holders", 5) == [2, 4])
    bench.put("expire", seed=seed, times=0)
    asyncio.run(program())
    assert bench.host.revoked == [1, 4]


def heal_meanwhile(bench):
    async def heal():
        bench.registry.heal(HealFaults())
        bench.nodes["n1"].reread()

    bench.host.meanwhile.append(heal)


def test_a_write_that_waited_meets_no_healed_fault(bench):
    bench.put("outage", delay_ms=HOUR_MS)
    bench.put("lose-request")
    heal_meanwhile(bench)
    call = asyncio.run(bench.serve(timeout_ms=HOUR_MS))
    assert (call.outcome, call.applied, call.fault.kind) == ("ok", True, "outage")


def test_a_heal_prevents_the_compaction_that_a_watch_waits_for(bench, monkeypatch):
    async def revision(_store):
        return 9

    monkeypatch.setattr(Store, "revision", revision)
    bench.put("compact-watch")
    asyncio.run(bench.serve())
    heal_meanwhile(bench)
    call = ProgramCall(api="etcd", client="c", name="watch", keys=[b"k"])
    asyncio.run(bench.nodes["n1"].on_events(call, 9, has_puts=True))
    assert (call.fault, bench.host.written) == (None, [])


@pytest.mark.parametrize("is_healed", [False, True])
def test_a_heal_prevents_an_expiry_in_the_block(bench, monkeypatch, is_healed):
    monkeypatch.setattr(leases, "RIVAL_MS", 0)
    bench.put("expire", seed=1, times=0)
    for lease in range(1, numbers(1, "expire", "holders", 99)[2] + 1):
        asyncio.run(bench.serve(key=b"lock", lease=lease))
    if is_healed:
        heal_meanwhile(bench)
    asyncio.run(*bench.host.spawned)
    assert (lease in bench.host.revoked) != is_healed


@pytest.mark.parametrize("kind", ["expire", "late-reply"])
def test_a_strike_is_recorded_as_it_was_if_the_client_leaves(bench, kind):
    async def leave():
        raise asyncio.CancelledError

    bench.registry.record_calls()
    bench.put(kind, delay_ms=HOUR_MS if kind == "late-reply" else 0)
    bench.host.meanwhile.append(leave)
    with pytest.raises(asyncio.CancelledError):
        asyncio.run(bench.serve(key=b"lock", lease=1))
    (call,), _ = records.read_calls(calls_dir(bench.supervisor_dir))
    assert call.fault == kind
    assert int(re.search(r"delayed by (\d+) ms", call.effect)[1]) < HOUR_MS


@pytest.mark.parametrize(
    ("name", "answer"), [("put", "was applied at revision 9"), ("grant", "was applied")]
)
def test_the_true_answer_is_told_once_and_a_grant_has_no_revision(bench, name, answer):
    bench.put("late-reply", delay_ms=1)
    bench.put("lose-reply")
    effect = asyncio.run(bench.serve(name)).effect
    delayed = r"and its reply was delayed by \d+ ms"
    assert re.fullmatch(f"{answer}, {delayed}; then the reply was lost", effect)


@pytest.mark.parametrize(
    ("key", "prefix"),
    [
        (b"m/1a2b", b"m/"),
        (b"zraft/lock/m/0000000000001a2b.r", b"zraft/lock/m/"),
        (b"m-6699", b"m-"),
        (b"locks/m", None),
    ],
)
def test_a_wait_queue_is_recognized_by_the_lease_in_its_keys(key, prefix):
    assert queue_prefix(LeasedKey(key, 0x1A2B)) == prefix


def test_the_record_is_bounded_and_keeps_the_first_the_touched_and_the_newest(bench, monkeypatch):
    monkeypatch.setattr(records, "FILE_BYTES", 1_000)
    bench.registry.record_calls()
    bench.put("lose-reply", nth=50)
    asyncio.run(lost_writes(bench, 100, noise=0))
    calls, total = records.read_calls(calls_dir(bench.supervisor_dir))
    assert {1, 50, 53, 100} <= {call.number for call in calls}
    assert (total, len(calls) < 30) == (100, True)


def test_faults_are_limited_but_one_that_is_used_up_makes_room(bench, monkeypatch):
    monkeypatch.setattr("zraft_supervisor.faults.MAX_FAULTS", 10)
    for number in range(10):
        bench.put("lose-reply", key=b"k%02d" % number, times=1)
    for _ in range(200):
        with pytest.raises(ControlError, match="at most 10 faults"):
            bench.put("lose-reply")
    asyncio.run(bench.serve(key=b"k07"))
    bench.put("lose-reply")
    with pytest.raises(ControlError, match="at most 10 faults"):
        bench.put("lose-reply")


@pytest.mark.parametrize("kind", sorted(TIMED_FAULTS))
def test_a_fault_lasts_up_to_an_hour(bench, kind):
    bench.put(kind, delay_ms=3_600_000)
    for delay_ms in (3_600_001, 10**18):
        with pytest.raises(ControlError, match="1 ms to 1 hour"):
            bench.put(kind, delay_ms=delay_ms)


def test_a_fault_counts_each_of_several_named_calls(bench):
    bench.put("lose-request", call="revoke,delete", times=0)
    outcomes = [asyncio.run(bench.serve(name)).outcome for name in ("revoke", "put", "delete")]
    assert outcomes == ["error", "ok", "error"]


def test_one_strike_of_a_run_is_repeated_whatever_happens_to_other_keys(tmp_path):
    async def run(name, others, only=None):
        bench, lost = Bench(tmp_path / name), []
        bench.put("lose-reply", seed=1, times=0, by=RUN_OWNER)
        if only is not None:
            restrict(calls_dir(bench.supervisor_dir), only)
        for number in range(20):
            for key in [b"orders/%d" % number, *[b"visits"] * others]:
                lost += [key] if (await bench.serve(key=key)).fault else []
        return lost, read_injections(calls_dir(bench.supervisor_dir))

    lost, struck = asyncio.run(run("first", 0))
    assert asyncio.run(run("again", 2, struck[1:2])) == ([lost[1]], [struck[1]])
    assert asyncio.run(run("none", 0, [])) == ([], [])


def test_a_subject_is_free_of_ids():
    assert subject_of(b"test-81/lock/a/00a1") == subject_of(b"test-9f3/lock/a/beef")
    assert subject_of(b"zraft/lock/a/00a1") != subject_of(b"zraft/lock/b/00a1")
