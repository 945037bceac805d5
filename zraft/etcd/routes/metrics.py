"""The route /metrics: what zraft can measure, under etcd's names, in Prometheus's text format.

A metric that has no counterpart in zraft is left out, and never reported as 0.
"""

from bisect import bisect_left
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import accumulate

from zraft import clock
from zraft.cluster.health.quorum import is_in_contact
from zraft.etcd.http.connection import Exchange
from zraft.etcd.methods import Method
from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.errors import Code, RpcError
from zraft.etcd.services.cluster import is_learner
from zraft.etcd.services.maintenance import VERSION
from zraft.etcd.store.monitor import NodeMonitor
from zraft.etcd.wire import json_api
from zraft.events.histogram import SYNC_LIMITS_MS
from zraft.protocol.node import NodeStatus

HEADERS = ((b"content-type", b"text/plain; version=0.0.4; charset=utf-8"),)
TWO_WAY = frozenset({"etcdserverpb.Watch/Watch", "etcdserverpb.Lease/LeaseKeepAlive"})

Labels = Mapping[str, str]
"""No value needs escaping: they are names of methods, numbers and hex digits."""
Sample = tuple[str, Labels, float]
"""What follows the metric's name, the labels, and the value."""
OK, CANCELED = 0, 1
CODE_NAMES = {OK: "OK", CANCELED: "Canceled"} | {
    code.value: code.name.title().replace("_", "") for code in Code
}
"""As Go spells them, because alerts select by these names."""

LIMITS_MS = (5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000)  # etcd's buckets
_LIMITS_NS = [limit_ms * 1_000_000 for limit_ms in LIMITS_MS]


class CallCounts:
    """The calls of one method, in gRPC and JSON together.

    Labels come from the table of methods and from the status codes, never from a client.
    """

    __slots__ = ("by_code", "by_duration", "method", "started", "total_ns")

    def __init__(self, method: Method) -> None:
        self.method = method
        self.started = 0
        self.by_code = dict.fromkeys(CODE_NAMES, 0)  # from 0, or a rate would miss the first error
        self.by_duration = [0] * (len(LIMITS_MS) + 1)
        """For each limit, the calls that fit no lower one; last, those that fit none."""
        self.total_ns = 0

    def begin(self) -> int:
        """Count a call; return the time to pass to `end`."""
        self.started += 1
        return clock.monotonic_ns()

    def end(self, began_ns: int, code: int) -> None:
        """Count how a call has ended."""
        elapsed_ns = clock.monotonic_ns() - began_ns
        self.by_code[code] += 1
        self.by_duration[bisect_left(_LIMITS_NS, elapsed_ns)] += 1
        self.total_ns += elapsed_ns


def make_counts(methods: Iterable[Method]) -> dict[str, CallCounts]:
    """Return the counters of each method, by its name."""
    return {method.name: CallCounts(method) for method in methods}


async def serve_metrics(
    monitor: NodeMonitor,
    counts: Iterable[CallCounts],
    admit: Callable[[Exchange], Awaitable[None]] | None,
    exchange: Exchange,
    _call: Call,
) -> None:
    """Answer a scrape, unless `admit` raises RpcError. A silent node counts as leaderless."""
    try:
        if admit is not None:
            await admit(exchange)
    except RpcError as error:
        json_api.respond_with_error(exchange, error)
        return
    status = None
    with suppress(RpcError):
        status = await monitor.status()
    exchange.respond(200, HEADERS, render(status, counts).encode())


def render(status: NodeStatus | None, counts: Iterable[CallCounts]) -> str:
    """Return all metrics. Without a status, those of the node are missing."""
    has_leader = status is not None and is_in_contact(status)
    families = [
        _gauge("etcd_server_has_leader", "Whether the node has contact with a leader.", has_leader),
        _gauge("etcd_server_version", "The version of etcd's API.", 1, server_version=VERSION),
    ]
    if status is not None:
        families += [*_of_raft(status), *_of_store(status), _syncs(status.counters)]
    return "".join([*families, *_of_calls([*counts])])


def _of_raft(status: NodeStatus) -> Iterator[str]:
    counters, own_id = status.counters, _id(status.member_id)
    yield _gauge("etcd_server_id", "The member's id, in the label.", 1, server_id=own_id)
    yield _gauge("etcd_server_is_leader", "Whether the node leads.", status.role == "leader")
    yield _gauge(
        "etcd_server_is_learner", "Whether the node has no vote.", is_learner(status, status.name)
    )
    yield _counter(
        "etcd_server_leader_changes_seen_total",
        "New leaders since the start of the node, after the first one.",
        counters.get("leader.changes", 0),
    )
    yield _counter("etcd_server_proposals_committed_total", "The commit index.", status.commit)
    yield _counter("etcd_server_proposals_applied_total", "The applied index.", status.applied)
    yield _gauge(
        "etcd_server_proposals_pending",
        "Writes that this node proposed and that are not decided yet.",
        counters.get("proposals.pending", 0),
    )
    yield _counter(
        "etcd_server_proposals_failed_total",
        "Writes that this node accepted and that failed, or whose outcome is unknown.",
        counters.get("proposals.failed", 0),
    )
    yield _family(
        "gauge",
        "etcd_network_active_peers",
        "Whether the node has a connection to another member.",
        (
            ("", {"Local": own_id, "Remote": _id(peer.member_id)}, peer.connected)
            for peer in status.peers
            if peer.member_id
        ),
    )


def _of_store(status: NodeStatus) -> Iterator[str]:
    yield _gauge("etcd_mvcc_db_total_size_in_bytes", "The size of the store.", status.store_bytes)
    yield _gauge(
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "The size of the store without its reclaimable history.",
        status.store_bytes - status.store_reclaimable_bytes,
    )
    if status.store_max_bytes:  # alerts divide by it, so a store without a quota would seem full
        yield _gauge(
            "etcd_server_quota_backend_bytes", "The store's quota.", status.store_max_bytes
        )
    if status.revision is not None:
        yield _gauge(
            "etcd_debugging_mvcc_current_revision", "The store's revision.", status.revision
        )


def _syncs(counters: Mapping[str, int]) -> str:
    count = counters["storage.syncs"]
    within = {
        limit_ms: count - counters.get(f"storage.syncs_over_{limit_ms}ms", 0)
        for limit_ms in SYNC_LIMITS_MS
    }
    return _family(
        "histogram",
        "etcd_disk_wal_fsync_duration_seconds",
        "How long it took to write a batch of the log and to make it durable.",
        _histogram({}, within, count, counters.get("storage.total_sync_us", 0) / 1e6),
    )


def _of_calls(counts: list[CallCounts]) -> Iterator[str]:
    labelled = [(_labels_of(one.method), one) for one in counts]
    yield _family(
        "counter",
        "grpc_server_started_total",
        "Calls that have begun, in gRPC and JSON.",
        (("", labels, one.started) for labels, one in labelled),
    )
    yield _family(
        "counter",
        "grpc_server_handled_total",
        "Calls that have ended, by their status.",
        (
            ("", {"grpc_code": CODE_NAMES[code], **labels}, count)
            for labels, one in labelled
            for code, count in one.by_code.items()
        ),
    )
    yield _family(
        "histogram",
        "grpc_server_handling_seconds",
        "How long calls took, without streams and calls that wait in a queue.",
        (
            sample
            for labels, one in labelled
            if one.method.unary is not None and not one.method.waits
            for sample in _durations(labels, one)
        ),
    )


def _labels_of(method: Method) -> Labels:
    service, _, name = method.name.partition("/")
    stream = "bidi_stream" if method.name in TWO_WAY else "server_stream"
    kind = "unary" if method.streaming is None else stream
    return {"grpc_method": name, "grpc_service": service, "grpc_type": kind}


def _durations(labels: Labels, counts: CallCounts) -> Iterator[Sample]:
    *within, count = accumulate(counts.by_duration)
    by_limit = dict(zip(LIMITS_MS, within, strict=True))
    return _histogram(labels, by_limit, count, counts.total_ns / 1e9)


def _histogram(
    labels: Labels, within_ms: Mapping[int, int], count: int, total_s: float
) -> Iterator[Sample]:
    for limit_ms, within in within_ms.items():
        yield "_bucket", {**labels, "le": f"{limit_ms / 1000:g}"}, within
    yield "_bucket", {**labels, "le": "+Inf"}, count
    yield "_sum", labels, total_s
    yield "_count", labels, count


def _id(member_id: str) -> str:
    """Return a member's id as etcd and etcdctl print it: without leading zeros."""
    return f"{int(member_id, 16):x}"


def _gauge(name: str, meaning: str, value: float, **labels: str) -> str:
    return _family("gauge", name, meaning, [("", labels, value)])


def _counter(name: str, meaning: str, value: float) -> str:
    return _family("counter", name, meaning, [("", {}, value)])


def _family(kind: str, name: str, meaning: str, samples: Iterable[Sample]) -> str:
    lines = [f"# HELP {name} {meaning}\n# TYPE {name} {kind}\n"]
    for suffix, labels, value in samples:
        pairs = ",".join(f'{label}="{text}"' for label, text in labels.items())
        selector = f"{{{pairs}}}" if pairs else ""
        lines.append(f"{name}{suffix}{selector} {int(value) if type(value) is bool else value}\n")
    return "".join(lines)
