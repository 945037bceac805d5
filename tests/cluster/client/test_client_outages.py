"""Watches while the cluster is away, and while their own process is."""

import asyncio
import signal
import subprocess
import sys

import pytest

import zraft
from zraft import clock

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

WATCHER = """
import zraft
with zraft.Client(timeout=1) as client:
    for changes in client.kv.changes("paused/"):
        print([event.value for event in changes.events], flush=True)
"""


@pytest.fixture(scope="module")
def shared():
    with zraft.start(nodes=1) as started:
        yield started


@pytest.fixture
def cluster(shared):
    yield shared
    if shared.up().statuses()["n1"] is None:
        shared.restart("n1")
    shared.wait("leader")
    shared.up().close()  # its connections


@pytest.mark.thorough
def test_a_watch_keeps_its_deadline_during_an_outage(cluster):
    """The client's timeout is far away."""
    cluster.kill("n1")
    with cluster.client(timeout=100) as client:
        began_ms = clock.now_ms()
        with pytest.raises(zraft.Unavailable):
            list(client.kv.watch("k", within=0.1))
        assert list(client.kv.watch("k", within=0.1, keep_waiting=True)) == []
        assert clock.now_ms() - began_ms < 50_000


@pytest.mark.thorough
def test_only_a_watch_that_keeps_waiting_outlasts_an_outage(cluster):
    async def scene():
        async with cluster.async_client(timeout=20) as client:
            first = (await client.kv.put("k", "before")).revision + 1
            patient, impatient = (
                asyncio.ensure_future(
                    anext(client.kv.watch("k", from_revision=first, timeout=0.1, keep_waiting=keep))
                )
                for keep in (True, False)
            )
            await asyncio.to_thread(cluster.kill, "n1")
            with pytest.raises(zraft.Unavailable):
                await impatient
            await asyncio.to_thread(cluster.restart, "n1")
            await client.once().kv.put("k", "after")
            assert (await patient).value == b"after"

    asyncio.run(scene())


@pytest.mark.thorough
def test_a_watch_ignores_an_outage_that_ends_while_its_program_is_busy(cluster):
    with cluster.client(timeout=20) as client:
        changes = client.kv.changes("k", at="n1")
        assert not next(changes).events  # the start
        assert not next(changes).events  # progress, from a keep-alive
        cluster.restart("n1")
        client.once().kv.put("k", "after")
        assert [event.value for event in next(changes).events] == [b"after"]
        cluster.kill("n1")
        with pytest.raises(zraft.Unavailable):
            list(changes)


@pytest.mark.thorough
def test_an_asyncio_watch_ignores_an_outage_that_ends_while_its_program_is_busy(cluster):
    async def scene():
        async with cluster.async_client(timeout=20) as client:
            changes = client.kv.changes("k", at="n1")
            assert not (await anext(changes)).events  # the start
            assert not (await anext(changes)).events  # progress, from a keep-alive
            await asyncio.to_thread(cluster.restart, "n1")
            await client.once().kv.put("k", "after")
            assert [event.value for event in (await anext(changes)).events] == [b"after"]

    asyncio.run(scene())


@pytest.mark.thorough
def test_a_watch_survives_sigstop(cluster):
    environ = {**cluster.environ, "ZRAFT_CLUSTER": cluster.name}
    words = [sys.executable, "-c", WATCHER]
    with subprocess.Popen(words, env=environ, stdout=subprocess.PIPE, text=True) as watcher:
        try:
            assert watcher.stdout.readline() == "[]\n"
            clock.pause(300)  # its next request is under way
            watcher.send_signal(signal.SIGSTOP)
            cluster.restart("n1")
            with cluster.client(timeout=20) as client:
                client.kv.put("paused/k", "v")
            clock.pause(3200)  # the length of the pause: past the request's deadline
            watcher.send_signal(signal.SIGCONT)
            assert "[b'v']\n" in watcher.stdout
        finally:
            watcher.kill()


def test_a_watch_survives_a_blocked_event_loop(cluster):
    async def scene():
        async with cluster.async_client(timeout=1) as client:
            first = (await client.kv.put("k", "before")).revision + 1
            watch = asyncio.ensure_future(anext(client.kv.watch("k", from_revision=first)))
            await asyncio.sleep(0)  # submitted, and not sent
            clock.pause(3200)
            await client.kv.put("k", "after", timeout=20)
            assert (await watch).value == b"after"

    asyncio.run(scene())
