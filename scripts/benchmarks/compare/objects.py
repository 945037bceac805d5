"""The requests that kube-apiserver sends to its storage, without the cost of kube-apiserver.

Every answer is checked: each guard holds, each write has its event, and each list has all keys.
"""

import contextlib
import random
from collections import deque
from collections.abc import Iterable, Iterator
from functools import partial

from msgspec.structs import replace

from scripts.benchmarks.compare.channel import WATCH, Channel, OnMessage
from scripts.benchmarks.compare.contenders import Sample, repeat_for, time_each
from scripts.benchmarks.compare.servers import Servers
from zraft import clock
from zraft.etcd.rpc.messages import CompareTarget, pb
from zraft.testing.bench.generator import Histogram

OUTSTANDING = 64
KINDS = 50  # each has a prefix, and one watcher
PAGE_KEYS = 500
VALUE_BYTES = 3_000
STAMP_BYTES = 8  # a value begins with the time at which it was sent


class Objects:
    """Keys below /registry/, and the loads on them. Each load has a connection to the leader."""

    def __init__(self, servers: Servers, count: int) -> None:
        """Create the keys."""
        self._servers, self._count = servers, count
        self._padding = random.Random(1).randbytes(VALUE_BYTES - STAMP_BYTES)
        # Keys with their revisions. One that is being written is absent, so writes never conflict.
        self._idle = deque(
            (b"/registry/%02d/default/%08d" % (n % KINDS, n), 0) for n in range(count)
        )
        with self._connect() as channel:
            self._put(channel, range(count))

    def update(self, duration_ms: int) -> Sample:
        """Write the keys in turn, each on the condition that it has not changed."""
        with self._connect() as channel:
            return self._servers.measure(lambda: self._put(channel, repeat_for(duration_ms)))

    def update_watched(self, duration_ms: int) -> Sample:
        """The same, until the last event has arrived. An event's delay includes its write."""
        delays, revisions = Histogram(), {}

        def on_message(message: bytes) -> None:
            response, now_ns = pb.WatchResponse.FromString(message), clock.monotonic_ns()
            assert not response.canceled, response
            if response.created:
                revisions[response.watch_id] = 0
            for event in response.events:
                item = event.kv
                assert item.mod_revision > revisions[response.watch_id], "events are out of order"
                assert event.HasField("prev_kv")
                revisions[response.watch_id] = item.mod_revision
                delays.add(now_ns - int.from_bytes(item.value[:STAMP_BYTES]))

        def load() -> Histogram:
            latencies = self._put(channel, repeat_for(duration_ms))
            channel.wait_until(lambda: len(delays) >= len(latencies))
            assert len(delays) == len(latencies)
            return latencies

        with self._connect() as channel:
            channel.begin(WATCH, map(_watch_request, range(KINDS)), on_message)
            channel.wait_until(lambda: len(revisions) == KINDS)
            found = self._servers.measure(load)
        return replace(found, event_p99_ms=delays.percentile_ms(99))

    def list(self, duration_ms: int) -> Sample:
        """List all keys, again and again."""
        with self._connect() as channel:
            return self._servers.measure(
                lambda: time_each(partial(self._list, channel), duration_ms)
            )

    def _connect(self) -> contextlib.closing[Channel]:
        return contextlib.closing(Channel(self._servers.leader()))

    def _put(self, channel: Channel, turns: Iterable[object]) -> Histogram:
        return channel.call_all("KV/Txn", self._guarded_puts(turns), min(OUTSTANDING, self._count))

    def _guarded_puts(self, turns: Iterable[object]) -> Iterator[tuple[bytes, OnMessage]]:
        for _ in turns:
            txn = pb.TxnRequest()  # a reused message would keep all its former values in memory
            guard = txn.compare.add(target=CompareTarget.MOD)
            put, get = txn.success.add().request_put, txn.failure.add().request_range
            key, guard.mod_revision = self._idle.popleft()
            guard.key = put.key = get.key = key
            put.value = clock.monotonic_ns().to_bytes(STAMP_BYTES) + self._padding
            yield txn.SerializeToString(), partial(self._on_put, key)

    def _on_put(self, key: bytes, message: bytes) -> None:
        response = pb.TxnResponse.FromString(message)
        assert response.succeeded, f"the guard of {key!r} failed"
        self._idle.append((key, response.header.revision))

    def _list(self, channel: Channel) -> None:
        request = pb.RangeRequest(key=b"/registry/", range_end=b"/registry0", limit=PAGE_KEYS)
        left = self._count
        while left:
            page = pb.RangeResponse.FromString(
                channel.call("KV/Range", request.SerializeToString())
            )
            assert (page.count, len(page.kvs)) == (left, min(left, PAGE_KEYS))
            left -= len(page.kvs)
            request.key = page.kvs[-1].key + b"\0"
            if not request.revision:  # As in a live cluster, the other pages are read in the past.
                request.revision = page.header.revision
                self._put(channel, range(1))


def _watch_request(kind: int) -> bytes:
    watch = {"key": b"/registry/%02d/" % kind, "range_end": b"/registry/%02d0" % kind}
    watch |= {"prev_kv": True, "progress_notify": True}
    return pb.WatchRequest(create_request=watch).SerializeToString()
