"""What a program has learnt from threading, asyncio, queue and redis-py holds here, or is loud."""

import asyncio
import inspect
from datetime import timedelta

import pytest

import zraft
from examples.service.shop import Shop
from tests.cluster.client.test_shared_client import PATIENCE_S, TTL_S, Task, until
from tests.cluster.harness import STEADY
from zraft.checked import CheckedCluster
from zraft.client.net.threads import make_event
from zraft.client.values.arguments import DEFAULT_TIMEOUT_S
from zraft.local import LocalCluster, up_spec
from zraft.machine.kv.commands import encode_incr
from zraft.protocol.client import Consistency

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def cluster():
    with zraft.start(nodes=1, settings=STEADY, objects=[Shop]) as started:
        yield started


@pytest.fixture
def client(cluster):
    with cluster.client(timeout=PATIENCE_S) as made:
        yield made


@pytest.fixture
def c(either, cluster):
    return either.client(cluster.name, environ=cluster.environ)


# A new method goes on the right, or on the left with a test of its namesake's habits.
METHODS = {
    "Lock": ("acquire release", "check holder"),
    "Semaphore": ("acquire release", "check holder"),
    "Election": ("acquire release", "check holder in_background observe run"),
    "ReadWriteLock": ("", "read write"),
    "Barrier": ("wait", "hold release"),
    "DoubleBarrier": ("", "check"),
    "Party": ("", "check members observe"),
    "Queue": (
        "cancel purge put",
        "consume counts every job jobs retry retry_dead size work work_in_background",
    ),
    "QueueWorker": ("", "stop"),
    "Delivery": ("", "check move_to"),
    "Counter": ("get", "add"),
    "Lease": ("", "begin check end"),
    "LeaderJob": ("", "stop"),
    "KvClient": (
        "delete get incr scan watch",
        (
            "cas changes compact compare_and_set count delete_entry entry grant lease leases pages"
            " put renew revoke transact txn"
        ),
    ),
}


@pytest.mark.parametrize("prefix", ["", "Async"])
def test_every_method_is_judged_here(prefix):
    for name, judged in METHODS.items():
        found = inspect.getmembers(getattr(zraft, prefix + name), inspect.isfunction)
        assert {one for one, _ in found if one[0] != "_"} == {*" ".join(judged).split()}, name


@pytest.mark.parametrize(
    "make",
    [
        lambda c, **how: c.lock("habit", **how),
        lambda c, **how: c.election("habit", **how),
        lambda c, **how: c.semaphore("habit", 1, **how),
        lambda c, **how: c.rwlock("habit").write(**how),
    ],
)
def test_acquire_answers_as_that_of_threading(either, c, make):
    lock, other = make(c), make(c, timeout=0)
    assert either(lock.acquire()) is True
    for one in (lock, other):
        assert either(one.acquire(False)) is False
        assert either(one.acquire(timeout=0.01)) is False
    with pytest.raises(zraft.LockBusy):
        either(other.acquire())
    assert lock.check() is lock.lease.check() is True
    either(lock.release())
    for arguments in [(True, -1), (True, PATIENCE_S), (False,)]:
        assert either(other.acquire(*arguments)) is True
        either(other.release())
        until(lambda: either(other.holder()) is None)


def test_acquire_without_a_limit_outlasts_the_timeout_of_the_lock(client):
    lock = client.lock("unlimited", timeout=0)
    with client.lock("unlimited", ttl=TTL_S):
        waits = make_event()
        lock.on_wait = lambda _: waits.set()
        task = Task(lock.acquire, True, -1)
        assert waits.wait(PATIENCE_S)
    assert task.result() is True


def test_plain_results_are_true_when_their_namesakes_are(either, c):
    assert either(c.barrier("open").wait(timeout=PATIENCE_S)) is True
    assert either(c.counter("unused").get()) == 0
    queue = c.queue("habit")
    assert (job_id := either(queue.put("job")))
    assert [either(queue.cancel(job_id)) for _ in range(2)] == [True, False]  # as a task's
    either(queue.put("job"))
    assert [either(queue.purge()) for _ in range(2)] == [1, 0]  # as Celery's
    assert either(c.kv.put("plain", "1"))
    assert [either(c.kv.delete("plain")) for _ in range(2)] == [True, False]
    assert (either(c.kv.get("plain")), either(c.kv.scan("plain"))) == (None, [])


def test_habits_that_do_not_hold_raise(either, c):
    lock, queue, gate = c.lock("loud"), c.queue("loud"), c.barrier("loud")
    either(gate.hold())
    for error, habit in [
        (TypeError, lambda: lock.acquire(10)),
        (TypeError, lambda: lock.acquire(blocking_timeout=1)),
        (ValueError, lambda: lock.acquire(False, 1)),
        (ValueError, lambda: lock.acquire(timeout=-2)),
        (zraft.NotHeld, lock.release),
        (TypeError, lambda: c.lock("loud", 10)),
        (TypeError, lambda: c.semaphore("loud", 2).release(2)),
        (TypeError, lambda: gate.wait(1)),
        (zraft.TimedOut, lambda: gate.wait(timeout=0)),
        (TypeError, lambda: queue.put("job", False)),
        (TypeError, lambda: len(queue)),
        (TypeError, lambda: c.kv.get("k", "default")),
        (TypeError, lambda: c.kv.put("k", 1)),
        (TypeError, lambda: c.kv.delete("a", "b")),
        (TypeError, lambda: c.kv.scan(0)),
        (TypeError, lambda: c.kv.scan(match="a*")),
        (TypeError, lambda: c.kv.watch("a", "b")),
        (TypeError, lambda: "k" in c.kv),
        (TypeError, lambda: either(c.kv.incr("rate")) > 10),
        (zraft.NotHeld, lambda: c.kv.put("k", "v", lease=c.lease(ttl=1).id)),
    ]:
        with pytest.raises(error):
            either(habit())


def test_a_transaction_is_as_true_as_its_conditions_once_it_has_run(client):
    with client.kv.txn() as t:
        t.check(t.version("missing") >= 0, t.lease("missing") <= 0)
    assert t
    with client.kv.txn() as t:
        t.check(t.version("missing") >= 1)
        with pytest.raises(TypeError, match="no outcome yet"):
            bool(t)
    assert not t


def test_threads_that_share_a_semaphore_are_told_that_they_get_one_slot(client):
    for shared in (client.semaphore("pool", 5), client.rwlock("pool").read()):
        Task(shared.acquire).result()
        with pytest.warns(RuntimeWarning, match="one at a time") as caught:
            assert not shared.acquire(blocking=False)
        assert caught[0].filename == __file__


@pytest.mark.thorough
def test_the_shortest_write_survives_a_lost_reply(either):
    with zraft.start(nodes=1, settings=STEADY) as cluster:
        client = either.client(cluster.name)
        either(client.noop())
        either(client.kv.get("n"))
        assert either(client.kv.renew(7)).over == [7]
        assert not client.once().session_id
        cluster.faults.lose_reply("n", nth=1)
        written = either(client.kv.incr("n"))
        assert client.core.counters["retries"]
        assert either(client.repeat(written.request_id).kv.incr("n")).value == written.value == 1
        assert either(client.kv.get("n")) == b"1"
        either(client.close())


@pytest.mark.ci_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("kind", [LocalCluster, CheckedCluster])
def test_the_clients_of_a_test_cluster_survive_a_lost_reply(kind):
    async def increment(cluster):
        async with cluster.async_client(timeout=PATIENCE_S) as client:
            return (await client.kv.incr("m")).value

    with kind(up_spec(nodes=1, settings=STEADY)) as cluster:
        cluster.faults.lose_reply("n", nth=1)
        cluster.faults.lose_reply("m", nth=1)
        with cluster.client(timeout=PATIENCE_S) as client:
            assert client.kv.incr("n").value == asyncio.run(increment(cluster)) == 1
        if kind is CheckedCluster:
            assert [operation.status for operation in cluster.history()] == ["ok", "ok"]


def test_with_once_a_submitted_write_has_a_session_too(cluster):
    with zraft.Client(cluster.name, environ=cluster.environ, once=True) as client:
        client.submit(encode_incr(b"submitted", 1), Consistency.WRITE, timeout=PATIENCE_S)
        assert client.wait()[0].name == (client.once().session_id, 1)


def test_a_proxy_from_the_turn_of_another_thread_serves_holders_but_no_leftover_worker(client):
    lock = client.lock("fence", ttl=TTL_S)
    Task(lock.acquire).result()
    shop = client.proxy(Shop, fence=lock)
    shop.restock("fenced", 1)
    lock.release()
    with lock:
        assert shop.restock("fenced", 1) == 2
        with pytest.raises(zraft.LockLost):
            Task(shop.restock, "fenced", 1).result()


def test_both_requests_of_a_put_into_a_queue_share_its_timeout(client, monkeypatch):
    timeouts, call = [], client.call

    def slow_call(*arguments, timeout, **options):
        timeouts.append(timeout)
        client.sleep(0.02)
        return call(*arguments, **options)

    monkeypatch.setattr(client, "call", slow_call)
    client.queue("timed").put("job", timeout=2)
    assert timeouts[1] < timeouts[0] == 2
    client.timeout = DEFAULT_TIMEOUT_S
    client.queue("timed").put(bytes(20_000))
    assert timeouts[3] < timeouts[2]


def test_a_queue_takes_a_subclass_of_str(client):
    class Rendered(str):
        __slots__ = ()

    client.queue("rendered").put({"body": Rendered("<p>")})
    with client.queue("rendered").consume() as job:
        assert job.value == {"body": "<p>"}


def test_acquire_says_what_to_do_with_a_timedelta(client):
    with pytest.raises(TypeError, match="total_seconds"):
        client.lock("loud").acquire(timeout=timedelta(seconds=1))


# Stopping


WATCHES = {
    "watch": lambda c: c.kv.watch("quiet"),
    "from a revision": lambda c: c.kv.watch("quiet", from_revision=1, keep_waiting=True),
    "changes": lambda c: c.kv.changes("quiet"),
    "query": lambda c: c.watch(Shop).count("quiet"),
    "election": lambda c: c.election("quiet").observe(),
    "party": lambda c: c.party("quiet").observe(),
}


@pytest.mark.parametrize("name", WATCHES)
def test_another_thread_closes_a_watch_and_no_other(client, name):
    watches = [WATCHES[name](client) for _ in range(3)]
    tasks = [Task(list, watch) for watch in watches]
    while watches:
        until(lambda: all(watch.waiting for watch in watches))
        watches.pop().close()
        tasks.pop().result()
    assert client.core.outstanding == 0


def test_a_watch_that_waits_for_its_cluster_can_be_closed(tmp_path):
    with zraft.Client(lazy=True, environ={"ZRAFT_HOME": str(tmp_path)}) as client:
        watch = client.kv.watch(keep_waiting=True)
        task = Task(list, watch)
        until(lambda: watch._items.gi_running)
        watch.close()
        assert task.result() == []


def outlive_a_lease(client, ttl):
    """Return when the cluster has let a new lease expire."""
    lease = client.kv.grant(ttl).lease
    until(lambda: client.kv.lease(lease).facts is None)


@pytest.mark.thorough
@pytest.mark.parametrize("kind", ["Client", "AsyncClient"])
def test_a_stopping_job_leads_until_its_timeout(cluster, client, kind):
    began, is_told, may_end = make_event(), make_event(), make_event()
    holder = client.election(kind).holder

    def work(leader):
        began.set()
        leader.lost.wait()
        with pytest.raises(zraft.LockLost):  # a loop may rely on this to end
            leader.check()
        is_told.set()
        may_end.wait(PATIENCE_S)

    async def async_work(leader):
        began.set()
        try:
            await asyncio.Event().wait()
        finally:
            is_told.set()
            await asyncio.to_thread(may_end.wait, PATIENCE_S)

    async def main():
        async with cluster.async_client() as aio:
            owner, function = (client, work) if kind == "Client" else (aio, async_work)
            job = owner.election(kind, ttl=3).in_background(function)
            stop = job.stop if owner is aio else lambda **how: asyncio.to_thread(job.stop, **how)
            await asyncio.to_thread(began.wait, PATIENCE_S)
            stopping = asyncio.create_task(stop())
            assert await asyncio.to_thread(is_told.wait, PATIENCE_S)
            await asyncio.to_thread(outlive_a_lease, client, 3.5)
            assert holder() is not None
            await stop(timeout=0)
            await asyncio.to_thread(until, lambda: holder() is None)
            assert job.is_running
            may_end.set()
            await stopping

    asyncio.run(main())
