"""Clients that watch three real nodes hear every change once, in order, whichever node fails."""

import asyncio
import signal
from collections.abc import Callable

import pytest

import zraft
from tests.cluster.bare_nodes import BareNodes, bare_nodes
from tests.cluster.harness import wait_until
from zraft.errors import Compacted, Unavailable
from zraft.machine.kv.results import Event

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

PATIENCE_S = 120
LAST = b"w/last"

Told = tuple[int, str, bytes, bytes]


def environ_of(nodes: BareNodes) -> dict[str, str]:
    return {"ZRAFT_HOME": str(nodes.base)}


def told(event: Event) -> Told:
    return event.revision, event.type, event.key, event.value


async def until(what: str, holds: Callable[[], bool]) -> None:
    """Wait for a condition, and let the loop go on."""
    await asyncio.to_thread(wait_until, what, lambda: holds() or None, timeout_ms=PATIENCE_S * 1000)


class Listener:
    """A client that watches, and which node serves it."""

    def __init__(self) -> None:
        self.events: list[Told] = []
        self.node = ""

    async def listen(self, nodes: BareNodes) -> None:
        """Listen until the last change."""
        async with zraft.AsyncClient("c", environ=environ_of(nodes), timeout=PATIENCE_S) as client:
            async for changes in client.kv.changes("w/", from_revision=1):
                self.node = changes.node
                self.events += map(told, changes.events)
                if self.events and self.events[-1][2] == LAST:
                    return


def listen_blocking(nodes: BareNodes) -> list[Told]:
    """Do what a program without asyncio does, until the last change."""
    events: list[Told] = []
    with zraft.Client("c", environ=environ_of(nodes), timeout=PATIENCE_S) as client:
        for event in client.kv.watch("w/", from_revision=1):
            events.append(told(event))
            if event.key == LAST:
                break
    return events


class Writer:
    """Writes and deletes a few keys at a time, and knows at which revision each time."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.done: list[Told] = []
        self.stopped = False

    async def write(self, nodes: BareNodes) -> None:
        """Write until it is told to stop. In a session, each write is applied once."""
        async with (
            zraft.AsyncClient("c", environ=environ_of(nodes), timeout=PATIENCE_S) as client,
            client.session() as session,
        ):
            number = 0
            while not self.stopped:
                number += 1
                keys = [f"w/{self.name}/{number}/{part}" for part in range(number % 3 + 1)]
                async with session.kv.txn() as t:
                    for key in keys:
                        t.then.put(key, str(number))
                at = t.result.revision
                self.done += [(at, "put", key.encode(), b"%d" % number) for key in keys]
                gone = await session.kv.delete_entry(keys[0])
                self.done.append((gone.revision, "delete", keys[0].encode(), b""))


@pytest.mark.thorough
def test_no_change_is_lost_doubled_or_out_of_order_while_nodes_fail() -> None:
    """The node that serves is killed, then the leader; then the one that serves is paused."""

    async def run(nodes: BareNodes) -> None:
        listeners, writers = [Listener() for _ in range(5)], [Writer(name) for name in "ab"]
        listening = [asyncio.create_task(one.listen(nodes)) for one in listeners]
        blocking = asyncio.create_task(asyncio.to_thread(listen_blocking, nodes))
        writing = [asyncio.create_task(one.write(nodes)) for one in writers]
        first = listeners[0]

        async def goes_on(gone: str) -> None:
            """Wait until nobody is served by a node, and all hear what is written now."""
            newest = max(event[0] for one in writers for event in one.done)
            await until(
                f"all go on without {gone}",
                lambda: all(
                    one.node != gone and one.events and one.events[-1][0] > newest
                    for one in listeners
                ),
            )

        await until("somebody listens", lambda: len(first.events) > 100)
        for find in (lambda: first.node, nodes.leader):
            name = await asyncio.to_thread(find)
            nodes.runs[name].kill()
            await goes_on(name)
            await asyncio.to_thread(nodes.start, name)
        name = first.node
        nodes.runs[name].send(signal.SIGSTOP)
        await goes_on(name)
        nodes.runs[name].send(signal.SIGCONT)

        for writer in writers:
            writer.stopped = True
        await asyncio.gather(*writing)
        async with zraft.AsyncClient("c", environ=environ_of(nodes)) as client:
            last = (await client.kv.put(LAST, "")).revision
        await asyncio.gather(*listening)
        truth = sorted(event for one in writers for event in one.done)
        truth.append((last, "put", LAST, b""))
        for listener in listeners:
            assert in_order(listener.events) == truth
        assert in_order(await blocking) == truth

    with bare_nodes(3, {"snapshot": {"min_log_bytes": 65_536}}) as nodes:
        nodes.start_all()
        nodes.leader()
        asyncio.run(run(nodes))


def in_order(events: list[Told]) -> list[Told]:
    """Check that revisions never decrease; return the events, those of a revision sorted by key."""
    revisions = [event[0] for event in events]
    assert revisions == sorted(revisions)
    return sorted(events)


def test_a_watch_ends_at_once_and_says_why(three: BareNodes) -> None:
    """It is cancelled, its client is closed, it comes too late, or nobody can tell any more."""

    async def run() -> None:
        client = zraft.AsyncClient("c", environ=environ_of(three), timeout=PATIENCE_S)

        async def listen(from_revision: int | None = None, patience_s: float | None = None) -> None:
            async for _ in client.kv.watch("x", from_revision=from_revision, timeout=patience_s):
                pass

        for value in range(10):
            revision = (await client.kv.put("x", str(value))).revision
        await client.kv.compact(revision - 1)
        for name in three.names:  # one that has not applied that yet would still serve the watch
            await client.kv.get("x", at=name)
        with pytest.raises(Compacted) as late:
            await listen(from_revision=2)
        assert late.value.oldest == revision - 1

        listening = asyncio.create_task(listen())
        await until("it waits", lambda: client.outstanding == 1)
        listening.cancel()
        with pytest.raises(asyncio.CancelledError):
            await listening
        assert client.outstanding == 0

        async with zraft.AsyncClient("c", environ=environ_of(three), timeout=PATIENCE_S) as other:
            changes = other.kv.changes("x")
            await anext(changes)
            subscribed = asyncio.ensure_future(anext(one async for one in changes if one.events))
            await until("it has subscribed", lambda: other.outstanding == 1)
        with pytest.raises(Unavailable, match="closed"):
            await subscribed

        for name in three.names[1:]:
            three.runs[name].kill()
        with pytest.raises(Unavailable):
            await listen(from_revision=revision + 1, patience_s=0.5)

        listening = asyncio.create_task(listen(from_revision=revision + 1))
        await until("it waits", lambda: client.outstanding == 1)
        await client.close()
        with pytest.raises(Unavailable, match="closed"):
            await listening

    asyncio.run(run())
