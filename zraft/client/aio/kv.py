"""`client.kv`: the key-value store.

Keys and values are bytes, or str, which is sent as UTF-8; answers are bytes. `timeout` is in
seconds and covers all retries; None takes the client's. `at` names the only node to ask.

`get`, `cas` and `delete` return a plain value. `entry`, `compare_and_set` and `delete_entry` do the
same work and return everything the store said, its revision, and which node answered.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from types import TracebackType
from typing import Protocol, TypeVar

from zraft import clock
from zraft.api import Answer, Consistency
from zraft.client.arguments import (
    MAX_TIMEOUT_S,
    ReadConsistency,
    ReadLevel,
    Text,
    as_bytes,
    read_level,
    to_timeout_ms,
)
from zraft.client.results import CallResult, no_key, store_result
from zraft.client.transactions import Conditions
from zraft.client.watches import WatchPosition
from zraft.machine.kv_codec import (
    Range,
    RangeFlag,
    Set,
    Txn,
    encode_cas,
    encode_compact,
    encode_delete,
    encode_get,
    encode_grant,
    encode_incr,
    encode_lease_query,
    encode_put,
    encode_range,
    encode_renew,
    encode_revoke,
    encode_set,
    encode_txn,
    prefix_end,
)
from zraft.machine.kv_results import (
    CasResult,
    ChangesResult,
    CompactResult,
    DeleteResult,
    Event,
    GetResult,
    IncrResult,
    KeyValue,
    LeaseFactsResult,
    LeaseResult,
    PutResult,
    RangeResult,
    RenewResult,
    RevokeResult,
    TxnResult,
    decode_cas_result,
    decode_changes_result,
    decode_compact_result,
    decode_delete_result,
    decode_get_result,
    decode_incr_result,
    decode_lease_facts,
    decode_lease_result,
    decode_put_result,
    decode_range_result,
    decode_renew_result,
    decode_revoke_result,
    decode_txn_result,
)

Result = TypeVar("Result", bound=Answer)


class AsyncCaller(Protocol):
    """What sends requests: a client, or one of its sessions."""

    async def call(
        self,
        body: bytes,
        consistency: Consistency,
        *,
        timeout: float | None = None,
        at: str | None = None,
        max_staleness_ms: int = 0,
        wait_ms: int = 0,
    ) -> CallResult:
        """Send a request and return the state machine's answer."""

    def subscribe(
        self,
        body: bytes,
        *,
        wait_ms: int,
        timeout: float | None = None,
        at: str | None = None,
    ) -> AsyncIterator[CallResult]:
        """Send a question about changes, and yield its answers until the last one."""


class AsyncKvClient:
    """The key-value store of a cluster.

    Every call raises Unavailable or Busy if it certainly had no effect, OutcomeUnknown if it is a
    write that may have had one, and InvalidCommand or TooLargeError if it can never have one.
    """

    def __init__(self, caller: AsyncCaller) -> None:
        self._caller = caller

    async def put(
        self,
        key: Text,
        value: Text,
        *,
        lease: int = 0,
        ttl: float | None = None,
        timeout: float | None = None,
        at: str | None = None,
    ) -> PutResult:
        """Set a key. The write is durable on a majority when this returns.

        Args:
            lease: the key ends with this lease, see `grant`.
            ttl: the key ends by itself after so many seconds, with a lease of its own.
        """
        found, data = as_bytes(key), as_bytes(value)
        if lease or ttl is not None:
            ttl_ms = 0 if ttl is None else to_timeout_ms(ttl)
            body = encode_set(Set(found, data, lease, ttl_ms=ttl_ms))
        else:
            body = encode_put(found, data)
        return await self._write(body, decode_put_result, timeout, at)

    async def grant(
        self,
        ttl: float,
        *,
        timeout: float | None = None,
        at: str | None = None,
    ) -> LeaseResult:
        """Begin a lease of `ttl` seconds. Keys that are put with it end when it does."""
        body = encode_grant(to_timeout_ms(ttl))
        return await self._write(body, decode_lease_result, timeout, at)

    async def renew(
        self,
        *leases: int,
        timeout: float | None = None,
        at: str | None = None,
    ) -> RenewResult:
        """Let leases last for their whole time again. Those that are `over` have ended for good."""
        return await self._write(encode_renew(leases), decode_renew_result, timeout, at)

    async def revoke(
        self,
        lease: int,
        *,
        timeout: float | None = None,
        at: str | None = None,
    ) -> RevokeResult:
        """End a lease and delete its keys, 1,000 at a time: again while there is `more`."""
        return await self._write(encode_revoke(lease), decode_revoke_result, timeout, at)

    async def lease(
        self,
        lease: int,
        *,
        timeout: float | None = None,
        at: str | None = None,
    ) -> LeaseFactsResult:
        """Return how long a lease lasts and which keys it has, as `facts`."""
        body = encode_lease_query(lease)
        return await self._read(body, decode_lease_facts, read_level("linearizable"), timeout, at)

    async def get(
        self,
        key: Text,
        *,
        revision: int = 0,
        consistency: ReadConsistency = "linearizable",
        max_staleness: float | None = None,
        timeout: float | None = None,
        at: str | None = None,
    ) -> bytes | None:
        """Return the value of a key, None if there is no such key.

        Args:
            revision: read what the key was at this revision of the store, 0 for now. Compacted if
                the store has forgotten it.
            consistency: `linearizable` sees every write that was acknowledged before the call.
                `lease` does too, and is faster, as long as the nodes' clocks are sound (the
                cluster must allow it: `reads.lease`). `stale` sees what one node has now.
            max_staleness: for a stale read, in seconds: refuse a value that may be older
                (Unavailable). `entry` tells how old the value was.
        """
        result = await self.entry(
            key,
            revision=revision,
            consistency=consistency,
            max_staleness=max_staleness,
            timeout=timeout,
            at=at,
        )
        return None if result.item is None else result.item.value

    __iter__ = None  # or Python would call kv[0], kv[1] … for `in` and `for`

    async def __getitem__(self, key: Text) -> bytes:
        """Return the value of a key; NotFound if there is no such key."""
        value = await self.get(key)
        if value is None:
            raise no_key(key)
        return value

    async def entry(
        self,
        key: Text,
        *,
        revision: int = 0,
        consistency: ReadConsistency = "linearizable",
        max_staleness: float | None = None,
        timeout: float | None = None,
        at: str | None = None,
    ) -> GetResult:
        """Return a key with its revisions and version as `item`, which is None if there is none."""
        level = read_level(consistency, max_staleness)
        return await self._read(
            encode_get(as_bytes(key), revision), decode_get_result, level, timeout, at
        )

    async def delete(
        self,
        key: Text,
        *,
        timeout: float | None = None,
        at: str | None = None,
    ) -> bool:
        """Delete a key; return whether it existed."""
        result = await self.delete_entry(key, timeout=timeout, at=at)
        return result.deleted > 0

    async def delete_entry(
        self,
        key: Text,
        *,
        timeout: float | None = None,
        at: str | None = None,
    ) -> DeleteResult:
        """Do what `delete` does; return also the revision."""
        return await self._write(encode_delete(as_bytes(key)), decode_delete_result, timeout, at)

    async def cas(
        self,
        key: Text,
        *,
        expect: Text | None,
        set: Text,  # the name says what happens
        timeout: float | None = None,
        at: str | None = None,
    ) -> bool:
        """Set a key if its value is `expect` (None: if it does not exist); tell if it was."""
        result = await self.compare_and_set(key, expect=expect, set=set, timeout=timeout, at=at)
        return result.succeeded

    async def compare_and_set(
        self,
        key: Text,
        *,
        expect: Text | None,
        set: Text,  # the name says what happens
        timeout: float | None = None,
        at: str | None = None,
    ) -> CasResult:
        """Do what `cas` does; return also the revision, and what stood in the way."""
        expected = None if expect is None else as_bytes(expect)
        body = encode_cas(as_bytes(key), expected, as_bytes(set))
        return await self._write(body, decode_cas_result, timeout, at)

    async def incr(
        self,
        key: Text,
        by: int = 1,
        *,
        timeout: float | None = None,
        at: str | None = None,
    ) -> IncrResult:
        """Add `by` to the number that a key holds, and return the sum as `value`.

        A missing key holds 0. Numbers are stored as decimal digits and have 64 bits.
        """
        return await self._write(encode_incr(as_bytes(key), by), decode_incr_result, timeout, at)

    async def scan(
        self,
        prefix: Text = b"",
        *,
        limit: int | None = None,
        keys_only: bool = False,
        revision: int = 0,
        consistency: ReadConsistency = "linearizable",
        max_staleness: float | None = None,
        timeout: float | None = None,
        at: str | None = None,
    ) -> list[KeyValue]:
        """Return the keys that start with `prefix`, in order, at most `limit` of them."""
        found: list[KeyValue] = []
        async for page in self.pages(
            prefix,
            limit=limit,
            keys_only=keys_only,
            revision=revision,
            consistency=consistency,
            max_staleness=max_staleness,
            timeout=timeout,
            at=at,
        ):
            found += page.items
        return found

    async def pages(
        self,
        prefix: Text = b"",
        *,
        limit: int | None = None,
        keys_only: bool = False,
        revision: int = 0,
        consistency: ReadConsistency = "linearizable",
        max_staleness: float | None = None,
        timeout: float | None = None,
        at: str | None = None,
    ) -> AsyncIterator[RangeResult]:
        """Yield what `scan` returns page by page: up to 1,000 keys or 512 KiB at a time.

        All of a page is from one revision of the store. A write between two pages may show in the
        second one, unless `revision` names the one to read. `timeout` is that of each page.
        """
        level = read_level(consistency, max_staleness)
        start = as_bytes(prefix)
        end = prefix_end(start)
        flags = RangeFlag.KEYS_ONLY if keys_only else RangeFlag.NONE
        found = 0
        while limit is None or found < limit:
            left = 0 if limit is None else limit - found
            body = encode_range(Range(start, end, left, flags), revision)
            page = await self._read(body, decode_range_result, level, timeout, at)
            yield page
            if not page.more or not (page.items or page.rest):
                break
            found += len(page.items)
            start = page.rest or page.items[-1].key + b"\x00"

    async def count(
        self,
        prefix: Text = b"",
        *,
        revision: int = 0,
        consistency: ReadConsistency = "linearizable",
        max_staleness: float | None = None,
        timeout: float | None = None,
        at: str | None = None,
    ) -> int:
        """Return how many keys start with `prefix`."""
        start = as_bytes(prefix)
        end = prefix_end(start)
        level = read_level(consistency, max_staleness)
        total = 0
        while True:
            body = encode_range(Range(start, end, 0, RangeFlag.COUNT_ONLY), revision)
            page = await self._read(body, decode_range_result, level, timeout, at)
            total += page.total
            if not page.rest:
                return total
            start = page.rest

    async def watch(
        self,
        prefix: Text = b"",
        *,
        from_revision: int | None = None,
        within: float | None = None,
        timeout: float | None = None,
        at: str | None = None,
    ) -> AsyncIterator[Event]:
        """Yield each change of the keys that start with `prefix`, in order and exactly once.

        async for event in client.kv.watch("user/", from_revision=12):
            print(event.revision, event.type, event.key, event.value)

        It goes on at another node when one fails, and ends after `within` seconds, when you leave
        the loop, or with an error. All changes of one revision arrive together: the first one is
        yielded once the last one is here. Any node serves it, from what it has applied.

        Args:
            from_revision: begin with the changes of this revision. None: with those after the loop
                has begun. To miss nothing after a read, take `revision + 1` of its result.
            within: when to stop listening; None: never.
            timeout: how long no node may be able to say whether something has changed.

        Raises:
            Compacted: the store has forgotten some of the changes. Read the keys again, and go on
                from there; `oldest` is the oldest revision to begin with.
            Unavailable: no node could answer within `timeout`. Go on with the revision after that
                of the last event.
        """
        async for changes in self.changes(
            prefix,
            from_revision=from_revision,
            within=within,
            timeout=timeout,
            at=at,
        ):
            for event in changes.events:
                yield event

    async def changes(
        self,
        prefix: Text = b"",
        *,
        from_revision: int | None = None,
        within: float | None = None,
        timeout: float | None = None,
        at: str | None = None,
    ) -> AsyncIterator[ChangesResult]:
        """Yield what `watch` yields, several whole revisions at a time.

        Each result has all changes up to the revision `through`. If nothing changes, one without
        events says so every two seconds, and at the end: a leader confirmed it in that time.
        """
        position = WatchPosition(prefix, from_revision)
        ends_ms = clock.now_ms() + to_timeout_ms(MAX_TIMEOUT_S if within is None else within)
        # Many callers want only the next change, so the first request asks for a single answer.
        answer = await self._caller.call(
            position.question(),
            Consistency.LINEARIZABLE,
            timeout=timeout,
            at=at,
            wait_ms=max(0, ends_ms - clock.now_ms()) if position.waits else 0,
        )
        yield position.take(store_result(decode_changes_result, answer))
        while (left_ms := ends_ms - clock.now_ms()) > 0:
            question = position.question()
            answers = self._caller.subscribe(question, wait_ms=left_ms, timeout=timeout, at=at)
            async for answer in answers:
                yield position.take(store_result(decode_changes_result, answer))

    async def compact(
        self,
        revision: int,
        *,
        timeout: float | None = None,
        at: str | None = None,
    ) -> CompactResult:
        """Forget what the store was before a revision. That one can still be read."""
        return await self._write(encode_compact(revision), decode_compact_result, timeout, at)

    async def transact(
        self,
        txn: Txn,
        *,
        timeout: float | None = None,
        at: str | None = None,
    ) -> TxnResult:
        """Run a transaction: compares, then one of two branches, all at one revision."""
        return await self._write(encode_txn(txn), decode_txn_result, timeout, at)

    def txn(self, *, timeout: float | None = None, at: str | None = None) -> AsyncTransaction:
        """Return a transaction to fill in; it runs when its `with` block ends without an error.

        async with client.kv.txn() as t:
            t.check(t.version("job/1") == 0)
            t.then.put("job/1", "mine")
        t.result.succeeded
        """
        return AsyncTransaction(self, timeout, at)

    async def _write(
        self,
        body: bytes,
        decode: Callable[[bytes], Result],
        timeout: float | None,
        at: str | None,
    ) -> Result:
        answer = await self._caller.call(body, Consistency.WRITE, timeout=timeout, at=at)
        return store_result(decode, answer)

    async def _read(
        self,
        body: bytes,
        decode: Callable[[bytes], Result],
        level: ReadLevel,
        timeout: float | None,
        at: str | None,
    ) -> Result:
        answer = await self._caller.call(
            body,
            level.consistency,
            timeout=timeout,
            at=at,
            max_staleness_ms=level.max_staleness_ms,
        )
        return store_result(decode, answer)


class AsyncTransaction(Conditions):
    """See `AsyncKvClient.txn`."""

    result: TxnResult
    """What it did, once it ran."""

    def __init__(self, kv: AsyncKvClient, timeout: float | None, at: str | None) -> None:
        super().__init__()
        self._kv = kv
        self._timeout = timeout
        self._at = at

    async def __aenter__(self) -> AsyncTransaction:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if error is None:
            self.result = await self._kv.transact(self.txn, timeout=self._timeout, at=self._at)
