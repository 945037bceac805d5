"""A job fences the commands of classes and databases, and schedules run in the background."""

import asyncio

import pytest

import zraft
from examples.inventory import Inventory
from examples.orders import Orders
from tests.cluster.recipe_fixtures import PATIENCE_S

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("ZRAFT_HOME", str(tmp_path_factory.mktemp("h")))
        with zraft.start(objects=[Inventory, Orders], nodes=1) as started:
            yield started


def enter(either, block):
    return either(block.__enter__() if hasattr(block, "__enter__") else block.__aenter__())


def leave(either, block):
    method = block.__exit__ if hasattr(block, "__exit__") else block.__aexit__
    return either(method(None, None, None))


@pytest.mark.parametrize(
    ("kind", "command"),
    [
        (Inventory, lambda proxy, name: proxy.add(name, 1)),
        (Orders, lambda proxy, name: proxy.place(name, {})),
    ],
    ids=["class", "database"],
)
def test_only_the_current_worker_of_a_job_can_run_a_command(either, cluster, kind, command):
    client = either.client(cluster.name, environ=cluster.environ)
    name = f"job/{kind.__name__}/{either.kind.__name__}"
    queue = client.queue(name)
    either(queue.put("job", delay=0.001))
    paused, successor = queue.consume(), queue.consume()
    first = enter(either, paused)
    stale = client.proxy(kind, fence=first)
    result = either(command(stale, name))
    either(client.kv.revoke(first.lease.id))
    second = enter(either, successor)
    with pytest.raises(zraft.LockLost, match=f"job {first.id}"):
        either(command(stale, name))
    assert either(command(client.proxy(kind, fence=second), name)) == result + 1
    leave(either, successor)
    with pytest.raises(zraft.LockLost):
        either(command(client.proxy(kind, fence=second), name))
    with pytest.raises(zraft.LockLost):
        leave(either, paused)


@pytest.mark.thorough
def test_blocking_and_asyncio_clients_share_a_schedule(cluster):
    async def run():
        async with cluster.async_client(timeout=PATIENCE_S) as client:
            queue, periods = client.queue("ticks"), []
            async with queue.every(0.05, "tick") as schedule:
                while len(periods) < 10:
                    async with queue.consume(timeout=PATIENCE_S) as job:
                        periods.append(int(job.id[1:13], 16))
            assert schedule.error is None
            return periods

    with cluster.client(timeout=PATIENCE_S) as client:
        with client.queue("alone").every(3600, "tick"), client.queue("alone").consume() as job:
            assert job.value == "tick"
        with client.queue("ticks").every(0.05, "tick"):
            periods = asyncio.run(run())
    assert periods == sorted({*periods})


def test_the_id_that_put_returns_is_text_to_a_class_and_to_a_database(cluster):
    with cluster.client(timeout=PATIENCE_S) as client:
        job_id = client.queue("ids").put("job")
        assert (
            client.proxy(Inventory).add(job_id, 1)
            == client.proxy(Inventory).add(str(job_id), 1) - 1
        )
        client.proxy(Orders).place(job_id, {})
