"""Load a running cluster: one client that keeps a number of durable writes in progress."""

from __future__ import annotations

from collections.abc import Mapping
from types import TracebackType

from zraft import clock
from zraft.api import Consistency
from zraft.client.sync.client import Client
from zraft.errors import ZraftError
from zraft.machine.kv_codec import encode_put
from zraft.testing.load.latency import Latencies

KEYS = 1_000
TIMEOUT_S = 30.0
PACE_MS = 2  # how long a paced load waits before it checks the clock again


class ClusterLoad:
    """A client that writes to a running cluster; use it as a context manager."""

    def __init__(
        self, cluster: str | None = None, *, environ: Mapping[str, str] | None = None
    ) -> None:
        """Connect to a cluster, which is found as `Client` finds it."""
        self._client = Client(cluster, environ=environ, timeout=TIMEOUT_S)

    def __enter__(self) -> ClusterLoad:
        self._client.noop()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._client.close()

    def put(self, *, count: int, outstanding: int, size_bytes: int, keys: int = KEYS) -> Latencies:
        """Put `count` values with this many in progress, and return how long each took.

        Raises:
            ZraftError: a write was not acknowledged.
        """
        client, value = self._client, b"v" * size_bytes
        sent = done = 0
        sent_ns: dict[int, int] = {}
        latencies = Latencies()
        while done < count:
            while sent < count and sent - done < outstanding:
                body = encode_put(b"key%d" % (sent % keys), value)
                request_id = client.submit(body, Consistency.WRITE)
                sent_ns[request_id] = clock.monotonic_ns()
                sent += 1
            finished = client.wait()
            now_ns = clock.monotonic_ns()
            for request_id, outcome, *_ in finished:
                if isinstance(outcome, ZraftError):
                    raise outcome
                latencies.add(now_ns - sent_ns.pop(request_id))
            done += len(finished)
        return latencies.finish()

    def put_at_rate(
        self, *, count: int, per_s: int, size_bytes: int, first: int, keys: int
    ) -> None:
        """Put `count` values at a fixed rate: half of them to the `keys` keys, half to new ones.

        `first` is how many this load has put before.

        Raises:
            ZraftError: a write was not acknowledged.
        """
        client, value = self._client, b"w" * size_bytes
        start_ns = clock.monotonic_ns()
        sent = 0
        while sent < count or client.outstanding:
            due = min(count, (clock.monotonic_ns() - start_ns) * per_s // 1_000_000_000)
            for number in range(first + sent, first + due):
                key = keys + number if number % 2 else number * 7919 % keys
                client.submit(encode_put(b"key%d" % key, value), Consistency.WRITE)
            sent = due
            if not client.outstanding:
                clock.pause(PACE_MS)
            for _, outcome, *_ in client.wait(timeout=PACE_MS / 1000):
                if isinstance(outcome, ZraftError):
                    raise outcome
