"""The store as the clients of `store_load` use it, and its implementation by zraft's client."""

from collections.abc import AsyncGenerator
from typing import Any, NamedTuple, Protocol

from msgspec.structs import replace

import zraft
from zraft import clock
from zraft.testing.checker.store_history import Item, Txn
from zraft.testing.kv_workload import encode, item_of, with_answer

SINGLE_NODE_TIMEOUT_S = 1.0  # the timeout of a watcher that uses a single node


class Changes(NamedTuple):
    """One response to a watcher; see `WatchResponse`."""

    through: int
    newest: int
    events: list[Item]
    note: dict[str, Any]


class Store(Protocol):
    """One client's access to the store. Each method raises RequestError if it fails."""

    async def execute(self, txn: Txn, node: str | None) -> Txn:
        """Run a transaction, at this node only if one is given; return it with its result."""
        ...

    async def grant(self, ttl_ms: int) -> tuple[int, int]:
        """Return a new lease and its TTL in ms, which is at least `ttl_ms`."""
        ...

    async def renew(self, lease: int) -> bool:
        """Renew a lease; return False if it is over."""
        ...

    async def compact(self, revision: int) -> None:
        """Drop the history before a revision."""
        ...

    def watch(self, prefix: str, after: int | None, node: str | None) -> AsyncGenerator[Changes]:
        """Yield the changes after a revision, or from now on; Compacted if they are gone."""
        ...


class NativeStore:
    """Implements `Store` with zraft's own protocol."""

    def __init__(self, client: zraft.AsyncClient) -> None:
        self._client = client

    async def execute(self, txn: Txn, node: str | None) -> Txn:
        """Run a transaction."""
        answer = await self._client.call(*encode(txn), at=node)
        note = {"node": answer.node, "index": answer.index, "term": answer.term}
        return replace(with_answer(txn, answer.body, clock.monotonic_ns()), note=note)

    async def grant(self, ttl_ms: int) -> tuple[int, int]:
        """Return a new lease and its TTL."""
        return (await self._client.kv.grant(ttl_ms / 1000)).lease, ttl_ms

    async def renew(self, lease: int) -> bool:
        """Renew a lease."""
        return not (await self._client.kv.renew(lease)).over

    async def compact(self, revision: int) -> None:
        """Drop the history before a revision."""
        await self._client.kv.compact(revision)

    async def watch(
        self, prefix: str, after: int | None, node: str | None
    ) -> AsyncGenerator[Changes]:
        """Yield the changes after a revision."""
        async for response in self._client.kv.changes(
            prefix,
            from_revision=None if after is None else after + 1,
            at=node,
            timeout=None if node is None else SINGLE_NODE_TIMEOUT_S,
        ):
            events = [item_of(event) for event in response.events]
            note = {"node": response.node, "index": response.index, "term": response.term}
            yield Changes(response.through, response.revision, events, note)
