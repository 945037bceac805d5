"""An in-process write load, for measurements in which every request must succeed."""

from collections.abc import Mapping
from types import TracebackType

from scripts.benchmarks.latency import Rates
from zraft.client.sync.client import Client
from zraft.testing.bench.generator import Load, generate, succeeded

KEYS = 1_000
TIMEOUT_S = 30.0


class ClusterLoad:
    """A client that writes to a running cluster; use it as a context manager."""

    def __init__(
        self, cluster: str | None = None, *, environ: Mapping[str, str] | None = None
    ) -> None:
        """Connect to a cluster, which is found as `Client` finds it."""
        self._client = Client(cluster, environ=environ, timeout=TIMEOUT_S, once=False)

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

    def put(self, *, count: int, outstanding: int, size_bytes: int, keys: int = KEYS) -> Rates:
        """Put `count` values with this many in progress, and return how fast that was.

        Raises:
            Unavailable: a write was not acknowledged.
        """
        load = Load(count=count, outstanding=outstanding, size_bytes=size_bytes)
        tally = succeeded(generate(self._client, load, key_of=lambda n: b"key%d" % (n % keys)))
        return Rates(
            writes_per_s=count / tally.until_s,
            p50_ms=tally.writes.percentile_ms(50),
            p99_ms=tally.writes.percentile_ms(99),
            max_ms=tally.writes.percentile_ms(100),
        )

    def put_at_rate(
        self, *, count: int, per_s: int, size_bytes: int, first: int, keys: int
    ) -> None:
        """Put `count` values at a fixed rate: half of them to the `keys` keys, half to new ones.

        `first` is how many this load has put before.

        Raises:
            Unavailable: a write was not acknowledged.
        """

        def key_of(number: int) -> bytes:
            return b"key%d" % (keys + number if number % 2 else number * 7919 % keys)

        load = Load(count=count, outstanding=count, rate=per_s, size_bytes=size_bytes, first=first)
        succeeded(generate(self._client, load, key_of=key_of))
