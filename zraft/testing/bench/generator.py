"""The load generator of `zraft bench` and the benchmark scripts: one client, one loop.

    closed loop   a new request leaves whenever one ends: how much can the cluster do?
    open loop     requests are due at a fixed rate: how long do they take at that rate?

In an open loop, a request's latency counts from when it was *due*. If it counted from when it was
sent, a stall would delay the requests that should have measured it, and hide in a few samples
(coordinated omission).

As a program it is one of the processes of `generators`. `scripts/compare` also runs this file with
the client of the last release, so it imports only what that has.
"""

import math
import random
import signal
import sys
from collections.abc import Callable, Iterable, Iterator

import msgspec

from zraft import clock
from zraft.client.engine.sessions import ClientSession
from zraft.client.sync.client import Client
from zraft.client.values.arguments import read_level
from zraft.errors import OutcomeUnknown, Unavailable, ZraftError
from zraft.machine.kv.commands import encode_get, encode_put
from zraft.protocol.client import Consistency, Reply

SECOND_NS = 1_000_000_000
PRECISION_BITS = 8  # of a latency: it is rounded down by less than 1 %
STRIDE = 2_654_435_761  # a prime: its multiples visit every key once, and not in order
READY = "ready"


class Load(msgspec.Struct, frozen=True, kw_only=True):
    """One client's load. It stops after `count` requests or `duration_ms`; set at least one."""

    count: int | None = None
    duration_ms: int | None = None
    outstanding: int = 64  # requests in flight, at most
    rate: float = 0  # requests per second in an open loop; 0: a closed loop
    size_bytes: int = 256
    keys: int = 1000
    prefix: str = "key"
    first: int = 0  # the number of the first request, which decides its key
    read_share: float = 0
    consistency: str = "linearizable"
    in_session: bool = False  # all writes go through one session
    timeout_ms: int = 30_000  # of a request, and for an open loop to catch up at its end
    interval_ms: int = 500  # between two tallies

    def key(self, number: int) -> bytes:
        """Return the key of a request. No key is the prefix of another one."""
        return b"%b%08d" % (self.prefix.encode(), number * STRIDE % self.keys)


class Histogram(msgspec.Struct):
    """How often each latency occurred. Its size does not grow with the length of a run."""

    counts: dict[int, int] = msgspec.field(default_factory=dict)  # by nanoseconds

    def __len__(self) -> int:
        return sum(self.counts.values())

    def add(self, took_ns: int) -> None:
        """Count one request."""
        shift = (took_ns >> PRECISION_BITS).bit_length()
        bucket = took_ns >> shift << shift
        self.counts[bucket] = self.counts.get(bucket, 0) + 1

    def merge(self, other: Histogram) -> None:
        """Count the requests of another histogram too."""
        for bucket, count in other.counts.items():
            self.counts[bucket] = self.counts.get(bucket, 0) + count

    def percentile_ms(self, percent: float) -> float:
        """Return the latency at a percentile; 0 if the histogram is empty."""
        left = len(self) * percent / 100
        for bucket in sorted(self.counts):
            left -= self.counts[bucket]
            if left <= 0:
                return bucket / 1e6
        return 0.0


class Tally(msgspec.Struct, kw_only=True):
    """The results of the requests that finished in an interval. Only successes have a latency."""

    until_s: float = 0  # since the load began
    writes: Histogram = msgspec.field(default_factory=Histogram)
    reads: Histogram = msgspec.field(default_factory=Histogram)
    failed: int = 0
    unknown: int = 0
    unsent: int = 0  # due in an open loop that never caught up
    error: str = ""  # of the first failure

    @property
    def latencies(self) -> Histogram:
        """The latencies of writes and reads together."""
        both = Histogram(dict(self.writes.counts))
        both.merge(self.reads)
        return both

    def add_error(self, error: ZraftError) -> None:
        """Count a request that did not succeed."""
        if isinstance(error, OutcomeUnknown):
            self.unknown += 1
        else:
            self.failed += 1
        self.error = self.error or ": ".join(filter(None, (error.what, error.why)))


def total(tallies: Iterable[Tally]) -> Tally:
    """Add up the tallies of one load: those of several intervals, or of several clients."""
    found = Tally()
    for tally in tallies:
        found.until_s = max(found.until_s, tally.until_s)
        found.writes.merge(tally.writes)
        found.reads.merge(tally.reads)
        found.failed += tally.failed
        found.unknown += tally.unknown
        found.unsent += tally.unsent
        found.error = found.error or tally.error
    return found


def generate(
    client: Client,
    load: Load,
    *,
    key_of: Callable[[int], bytes] | None = None,
    on_reply: Callable[[Reply, int], None] | None = None,
) -> Iterator[Tally]:
    """Run a load, and yield a tally for each interval.

    Args:
        key_of: instead of `load.key`.
        on_reply: called for each success, with its time in monotonic nanoseconds.
    """
    key_of, draws = key_of or load.key, random.Random(load.first)
    value, timeout = draws.randbytes(load.size_bytes), load.timeout_ms / 1000
    writing, reading = Consistency.WRITE, read_level(load.consistency).consistency
    session = ClientSession() if load.in_session else None
    count, sending_ns = _limits(load)
    start_ns = now_ns = clock.monotonic_ns()
    tally, tally_ns = Tally(), start_ns + load.interval_ms * 1_000_000
    in_flight: dict[int, tuple[int, bool]] = {}  # since when, and whether it is a read
    sent = 0
    while (sends := sent < count and now_ns - start_ns < sending_ns) or in_flight:
        while now_ns >= tally_ns:
            tally.until_s = (tally_ns - start_ns) / SECOND_NS
            yield tally
            tally, tally_ns = Tally(), tally_ns + load.interval_ms * 1_000_000
        wake_ns, now_ns = tally_ns, clock.monotonic_ns()
        while sends and sent < count and len(in_flight) < load.outstanding:
            due_ns = start_ns + int(sent * SECOND_NS / load.rate) if load.rate else now_ns
            if due_ns > now_ns:
                wake_ns = min(wake_ns, due_ns)
                break
            key, is_read = key_of(load.first + sent), draws.random() < load.read_share
            if is_read:
                request_id = client.submit(encode_get(key), reading, timeout=timeout)
            else:
                body = encode_put(key, value)
                request_id = client.submit(body, writing, timeout=timeout, session=session)
            in_flight[request_id] = due_ns, is_read
            sent += 1
        wait_ms = max(0, wake_ns - now_ns) / 1e6
        if not in_flight:
            clock.pause(wait_ms)
        finished = client.wait(timeout=math.ceil(wait_ms) / 1000)
        now_ns = clock.monotonic_ns()
        for request_id, outcome, _, _ in finished:
            due_ns, is_read = in_flight.pop(request_id)
            if isinstance(outcome, ZraftError):
                tally.add_error(outcome)
                continue
            (tally.reads if is_read else tally.writes).add(now_ns - due_ns)
            if on_reply is not None:
                on_reply(outcome, now_ns)
    tally.until_s = (now_ns - start_ns) / SECOND_NS
    if load.rate:  # include the time slot of the last request
        tally.unsent, tally.until_s = count - sent, max(tally.until_s, sent / load.rate)
    yield tally


def _limits(load: Load) -> tuple[int, int]:
    """Return how many requests to send at most, and for how many nanoseconds."""
    count = sys.maxsize if load.count is None else load.count
    if load.duration_ms is None:
        return count, sys.maxsize
    if not load.rate:
        return count, load.duration_ms * 1_000_000
    due = math.ceil(load.rate * load.duration_ms / 1000)
    return min(count, due), (load.duration_ms + load.timeout_ms) * 1_000_000


def main() -> None:
    """Run each load from stdin on the cluster in `argv[1]`; print its tallies, then `READY`."""

    def print_line(line: str) -> None:
        sys.stdout.write(line + "\n")
        sys.stdout.flush()

    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # end quietly once the parent is gone
    with Client(sys.argv[1], once=False) as client:  # a `Load` says whether it has a session
        print_line(READY)
        for line in sys.stdin:
            for tally in generate(client, msgspec.json.decode(line, type=Load)):
                print_line(msgspec.json.encode(tally).decode())
            print_line(READY)


if __name__ == "__main__":
    main()


def succeeded(tallies: Iterable[Tally]) -> Tally:
    """Return the total of a load; Unavailable as soon as a request does not succeed."""
    return total(map(_checked, tallies))


def _checked(tally: Tally) -> Tally:
    if tally.error:
        raise Unavailable("a request of the load did not succeed", why=tally.error)
    return tally
