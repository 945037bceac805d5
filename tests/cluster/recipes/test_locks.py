"""Locks on three real nodes, while their holders and the nodes are killed and paused."""

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import zraft
from tests.cluster.bare_nodes import BareNodes
from tests.cluster.harness import wait_until
from zraft.errors import ControlError, LockBusy, LockLost

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

HOLDER = Path(__file__).parents[1] / "lock_holder.py"
ROOT = Path(__file__).parents[3]
PATIENCE_S = 60
TTL_S = 3.0
Holder = subprocess.Popen[str]
KINDS = ["blocking", "asyncio"]


def environ_of(nodes: BareNodes) -> dict[str, str]:
    return {**os.environ, "ZRAFT_HOME": str(nodes.base)}


def client_of(nodes: BareNodes) -> zraft.Client:
    return zraft.Client("c", environ=environ_of(nodes), timeout=PATIENCE_S)


@contextmanager
def holder(
    nodes: BareNodes, kind: str, name: str = "build", ttl: float = TTL_S
) -> Iterator[tuple[Holder, int]]:
    """Start a process that holds a lock; yield it, and its token."""
    process = subprocess.Popen(
        [sys.executable, HOLDER, kind, name, str(ttl)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        cwd=ROOT,
        env={**environ_of(nodes), "PYTHONPATH": str(ROOT)},
    )
    with process:
        try:
            assert process.stdout is not None
            yield process, int(process.stdout.readline())
        finally:
            process.kill()


@pytest.mark.thorough
@pytest.mark.parametrize("kind", KINDS)
def test_next_one_gets_the_lock_of_a_holder_that_is_paused_or_killed(
    shared_one: BareNodes, kind: str
) -> None:
    """With a larger token. Who was paused knows that the lock is lost."""
    with client_of(shared_one) as client:
        with holder(shared_one, kind, kind) as (process, token):
            found = client.lock(kind).holder()
            assert found is not None
            assert (found.token, found.owner.split()[:2]) == (token, ["pid", str(process.pid)])
            with pytest.raises(LockBusy, match=f"taken by pid {process.pid}"):
                client.lock(kind, timeout=0).__enter__()
            process.send_signal(signal.SIGSTOP)
            with client.lock(kind, timeout=PATIENCE_S) as lock:
                assert lock.token > token
                process.send_signal(signal.SIGCONT)
                assert process.communicate("\n")[0] == "lost\n"
                lock.check()
        with holder(shared_one, kind, kind) as (process, token):
            process.kill()
            with client.lock(kind, timeout=PATIENCE_S) as lock:
                assert lock.token > token


@pytest.mark.thorough
def test_lock_is_renewed_when_its_leader_is_killed_or_paused(three: BareNodes) -> None:
    """By both clients, wherever there is a leader next."""
    ttl = 15.0
    with (
        client_of(three) as client,
        holder(three, "blocking", "a", ttl) as (first, _),
        holder(three, "asyncio", "b", ttl) as (second, _),
    ):
        leases = [item.lease for item in client.kv.scan("zraft/lock/")]
        for number in (signal.SIGKILL, signal.SIGSTOP):
            leader = three.leader()
            three.runs[leader].send(number)
            for lease in leases:
                wait_until_renewed(client, lease)
            three.runs[leader].kill()
            three.start(leader)
        for process in (first, second):
            assert process.communicate("\n")[0] == "held\n"
        assert client.kv.count("zraft/") == 0


def wait_until_renewed(client: zraft.Client, lease: int) -> None:
    """Wait until a lease lasts longer than a moment ago."""
    least_ms = [1 << 62]

    def renewed() -> bool | None:
        facts = client.kv.lease(lease).facts
        assert facts is not None, "the lease has ended"
        least_ms.append(min(least_ms[-1], facts.left_ms))
        return facts.left_ms > least_ms[-1] or None

    wait_until("the lease is renewed", renewed, timeout_ms=PATIENCE_S * 1000)


def test_never_two_at_a_time_and_in_the_order_in_which_they_came(three: BareNodes) -> None:
    """Twenty tasks of four clients add to a number, reading and writing; the leader is killed."""
    inside: list[int] = []
    tokens: list[int] = []

    async def add(client: zraft.AsyncClient, number: int) -> None:
        async with client.lock("sum", ttl=20) as lock:
            inside.append(number)
            assert inside == [number]
            tokens.append(lock.token)
            found = int(await client.kv.get("n") or 0)
            async with client.session() as session, session.kv.txn() as t:
                t.check(t.created(lock.key) == lock.token)
                t.then.put("n", str(found + 1))
            assert t.result.succeeded
            inside.clear()

    async def run() -> None:
        clients = [
            zraft.AsyncClient("c", environ=environ_of(three), timeout=PATIENCE_S) for _ in range(4)
        ]
        adding = [asyncio.create_task(add(clients[n % 4], n)) for n in range(20)]
        await asyncio.wait(adding, return_when=asyncio.FIRST_COMPLETED)
        leader = await asyncio.to_thread(three.leader)
        three.runs[leader].kill()
        await asyncio.gather(*adding)
        assert await clients[0].kv.get("n") == b"20"
        assert await clients[0].kv.count("zraft/") == 0
        for client in clients:
            await client.close()

    asyncio.run(run())
    assert tokens == sorted(set(tokens))


@pytest.mark.thorough
def test_waiting_ends_when_it_is_cancelled_and_leaves_nobody_in_line(one: BareNodes) -> None:
    async def run() -> None:
        async with (
            zraft.AsyncClient("c", environ=environ_of(one), timeout=PATIENCE_S) as client,
            client.lock("build"),
        ):
            waiting = asyncio.create_task(client.lock("build").__aenter__())
            async for event in client.kv.watch("zraft/lock/", from_revision=1):
                if event.revision == 3:
                    break
            waiting.cancel()
            with pytest.raises(asyncio.CancelledError):
                await waiting
            assert await client.kv.count("zraft/lock/") == 1

    asyncio.run(run())


def test_lock_of_a_cluster_that_is_gone_is_lost(one: BareNodes) -> None:
    """Nobody says so: the holder's own clock does."""
    with client_of(one) as client:
        lock = client.lock("build", ttl=1)
        lock.__enter__()
        one.runs["n1"].kill()
        assert lock.lost.wait(PATIENCE_S)
        with pytest.raises(LockLost, match="another client may hold it now"):
            lock.__exit__(None, None, None)


def test_lock_object_has_one_holder(shared_one: BareNodes) -> None:
    """It can be used again after its block, not inside. Names with slashes are other locks."""
    with client_of(shared_one) as client:
        lock = client.lock("own")
        with pytest.raises(ControlError, match="not held"):
            lock.check()
        with lock:
            first = lock.token
            with pytest.raises(ControlError, match="held already"):
                lock.__enter__()
            lock.check()
        with lock, client.lock("own/b", timeout=0), client.lock("own%2Fb", timeout=0):
            assert lock.token > first
            assert client.kv.count("zraft/lock/own") == 3


def test_a_fork_neither_has_the_lock_nor_ends_it(shared_one: BareNodes) -> None:
    """The child leaves the block, and the parent still holds the lock."""
    with client_of(shared_one) as client:
        with client.lock("forked", ttl=TTL_S) as lock:
            child = os.fork()
            if child:
                assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 42
                lock.check()
                assert client.kv.count("zraft/lock/forked") == 1
        if not child:
            os._exit(42)
        assert client.kv.count("zraft/lock/forked") == 0


def test_program_that_forgets_to_close_its_client_ends_at_once(shared_one: BareNodes) -> None:
    script = (
        "import zraft; client = zraft.Client('c'); lock = client.lock('left').__enter__();"
        "print(lock.token)"
    )
    done = subprocess.run(
        [sys.executable, "-W", "ignore", "-c", script],
        capture_output=True,
        text=True,
        env=environ_of(shared_one),
        cwd=ROOT,
        timeout=PATIENCE_S,
        check=True,
    )
    assert int(done.stdout) > 0
    assert done.stderr == ""
