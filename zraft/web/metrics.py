"""The Prometheus metrics of this host's nodes, and the problems of the whole cluster.

A metric that means the same as one of etcd's has the same name after the prefix. Times are in
seconds. A node that does not answer has `zraft_up` 0 and none of its own metrics.
"""

import math
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.registry import Collector

from zraft.cluster.health.problems.evaluate import evaluate
from zraft.cluster.health.problems.facts import Facts
from zraft.cluster.health.quorum import failure_tolerance, is_in_contact
from zraft.cluster.health.stuck import stuck_ms
from zraft.events.histogram import SYNC_LIMITS_MS
from zraft.protocol.node import NodeStatus, PeerStatus
from zraft.web.poller import HostSample

LABELS = ("cluster", "node")
DROPPED = re.compile(r"(peer|bulk|client|forward|ctl|gate)\.dropped[._](.+)")
"""Counters of what a socket refused, by reason. The gate refuses connections, the others frames."""
KEY_REASONS = frozenset({"key", "unknown_key", "revoked_key"})


class NodeMetric(NamedTuple):
    """The definition of a per-node metric."""

    kind: type[CounterMetricFamily | GaugeMetricFamily]
    name: str
    help: str
    read: Callable[[NodeStatus], float]


class PeerMetric(NamedTuple):
    """The definition of a per-peer metric; `read` returns None where it does not apply."""

    name: str
    help: str
    read: Callable[[PeerStatus], float | None]


NODE_METRICS = (
    NodeMetric(
        GaugeMetricFamily,
        "zraft_server_has_leader",
        "Whether the node has contact with a leader or, as the leader, with a majority.",
        is_in_contact,
    ),
    NodeMetric(
        GaugeMetricFamily,
        "zraft_server_is_leader",
        "Whether the node is the leader.",
        lambda status: status.role == "leader",
    ),
    NodeMetric(
        CounterMetricFamily,
        "zraft_server_leader_changes_seen_total",
        "New leaders since the start of the node, after the first one.",
        lambda status: status.counters.get("leader.changes", 0),
    ),
    NodeMetric(
        CounterMetricFamily,
        "zraft_server_proposals_committed_total",
        "The commit index.",
        lambda status: status.commit,
    ),
    NodeMetric(
        CounterMetricFamily,
        "zraft_server_proposals_applied_total",
        "The index of the last entry that the state machine has applied.",
        lambda status: status.applied,
    ),
    NodeMetric(
        GaugeMetricFamily,
        "zraft_server_proposals_pending",
        "Writes that this node proposed and that are not decided yet.",
        lambda status: status.counters.get("proposals.pending", 0),
    ),
    NodeMetric(
        CounterMetricFamily,
        "zraft_server_proposals_failed_total",
        "Writes that this node accepted and that failed, or whose outcome is unknown.",
        lambda status: status.counters.get("proposals.failed", 0),
    ),
    NodeMetric(
        GaugeMetricFamily,
        "zraft_snapshot_last_index",
        "The last entry in the newest snapshot, 0 without one.",
        lambda status: status.snapshot_index,
    ),
    NodeMetric(
        GaugeMetricFamily,
        "zraft_mvcc_db_total_size_in_bytes",
        "The size of the key-value store, by a formula that is the same on all nodes.",
        lambda status: status.store_bytes,
    ),
    NodeMetric(
        GaugeMetricFamily,
        "zraft_mvcc_db_total_size_in_use_in_bytes",
        "The size of keys and leases: the store without its reclaimable history.",
        lambda status: status.store_bytes - status.store_reclaimable_bytes,
    ),
    NodeMetric(
        GaugeMetricFamily,
        "zraft_server_quota_backend_bytes",
        "The store's quota, above which it refuses writes; 0 for no limit.",
        lambda status: status.store_max_bytes,
    ),
    NodeMetric(
        GaugeMetricFamily,
        "zraft_network_connections",
        "Connections that the node has accepted and that are open.",
        lambda status: status.counters.get("connections.open", 0),
    ),
    NodeMetric(
        CounterMetricFamily,
        "zraft_network_connections_refused_total",
        "Connections that the node refused to keep file descriptors for its peers and files.",
        lambda status: status.counters.get("connections.refused", 0),
    ),
    NodeMetric(
        GaugeMetricFamily,
        "zraft_faults_active",
        "Injected faults of links, disks and clocks that are in force on the node.",
        lambda status: len(status.all_faults),
    ),
    NodeMetric(
        GaugeMetricFamily,
        "zraft_faults_hits",
        "Messages and disk operations that those faults have affected on the node.",
        lambda status: sum(one.hits for one in (*status.faults, *status.node_faults)),
    ),
)

PEER_METRICS = (
    PeerMetric(
        "zraft_network_peer_connected",
        "Whether the node has a connection to another member.",
        lambda peer: peer.connected,
    ),
    PeerMetric(
        "zraft_network_voter_silence_seconds",
        "The time since the leader's last contact with a voter.",
        lambda peer: _scaled(peer.contact_ms, 1000) if peer.voter else None,
    ),
    PeerMetric(
        "zraft_network_peer_round_trip_time_seconds",
        "The shortest recent round-trip time to another member.",
        lambda peer: _scaled(peer.round_trip_us, 1e6),
    ),
    PeerMetric(
        "zraft_clock_offset_seconds",
        "How far the clock of another member's host is ahead of this one's.",
        lambda peer: _scaled(peer.clock_ahead_us, 1e6),
    ),
)


def _scaled(value: int | None, unit: float) -> float | None:
    return None if value is None else value / unit


class HostCollector(Collector):
    """A Prometheus collector for one sample of this host's state."""

    def __init__(self, host: HostSample, facts: Facts | None = None) -> None:
        self._facts = facts
        self._host = host
        self._cluster = host.cluster
        self._statuses = [status for status in host.statuses.values() if status is not None]

    def collect(self) -> Iterator[Metric]:
        """Yield every metric of every node."""
        host = self._host
        yield self._gauge(
            "zraft_up",
            "Whether the node answers.",
            ((name, status is not None) for name, status in host.statuses.items()),
        )
        restarts = CounterMetricFamily(
            "zraft_process_restarts_total",
            "How often the supervisor has restarted the node.",
            labels=LABELS,
        )
        for name, row in host.rows.items():
            restarts.add_metric((self._cluster, name), row.restarts)
        yield restarts
        exits = {name: row.last_exit for name, row in host.rows.items()}
        yield self._gauge(
            "zraft_faults_power_cut_lost_bytes",
            "Unsynced bytes that the node lost, if an injected power cut ended its last process.",
            (
                (name, last.power_loss.lost_bytes if last and last.power_loss else 0)
                for name, last in exits.items()
            ),
        )
        gateways = {name: row.etcd for name, row in host.rows.items() if row.etcd is not None}
        if gateways:
            yield self._gauge(
                "zraft_etcd_gateway_up",
                "Whether the node's etcd gateway runs, and is not paused.",
                ((name, gateway.state == "running") for name, gateway in gateways.items()),
            )
        yield self._gauge(
            "zraft_server_heartbeat_interval_seconds",
            "The configured heartbeat interval, which alerts use as their unit of time.",
            ((name, host.heartbeat_ms / 1000) for name in host.statuses),
        )
        age_s = math.inf if host.backup_age_ms is None else host.backup_age_ms / 1000
        yield self._gauge(
            "zraft_backup_age_seconds",
            "The age of the last finished backup that the node's host knows of; +Inf for none.",
            ((name, age_s) for name in host.statuses),
        )
        for metric in NODE_METRICS:
            family = metric.kind(metric.name, metric.help, labels=LABELS)
            for status in self._statuses:
                family.add_metric((self._cluster, status.name), metric.read(status))
            yield family
        yield self._problems()
        yield from self._progress()
        yield from self._memory()
        yield self._syncs()
        yield self._counter(
            "zraft_disk_wal_slow_fsyncs_total",
            "The syncs of the log that took longer than a heartbeat.",
            "storage.slow_syncs",
        )
        yield self._counter(
            "zraft_server_unplanned_leader_changes_total",
            "New leaders that the node has seen as a voter, except after a handover.",
            "leader.unplanned_changes",
        )
        yield from map(self._peers, PEER_METRICS)
        yield from self._refused()

    def _gauge(self, name: str, help_: str, values: Iterable[tuple[str, float]]) -> Metric:
        family = GaugeMetricFamily(name, help_, labels=LABELS)
        for node, value in values:
            family.add_metric((self._cluster, node), value)
        return family

    def _problems(self) -> Metric:
        """Return the problems without their sentences, which may quote the user's data."""
        family = GaugeMetricFamily(
            "zraft_problem",
            "1 for each problem of the cluster that this host sees.",
            labels=("cluster", "code", "severity", "subject"),
        )
        problems = [] if self._facts is None else evaluate(self._facts).problems
        for labels in sorted({(one.code, one.severity, one.subject) for one in problems}):
            family.add_metric((self._cluster, *labels), 1)
        return family

    def _tolerance(self, status: NodeStatus) -> int | None:
        """A leader does not know of broken links between its followers."""
        own, facts = failure_tolerance(status), self._facts
        return own if own is None or facts is None else min(own, facts.quorum.spare)

    def _progress(self) -> Iterator[Metric]:
        """Yield who is in trouble, and how many may fail."""
        stuck = {status.name: stuck_ms(status, self._host.leader) for status in self._statuses}
        yield self._gauge(
            "zraft_server_is_stuck",
            "Whether the node lacks entries, and has taken none for ten election timeouts or 10 s.",
            ((name, elapsed > 0) for name, elapsed in stuck.items()),
        )
        yield self._gauge(
            "zraft_server_has_lost_file",
            "Whether a file that the node's next start needs is deleted, or known to be damaged.",
            ((status.name, bool(status.lost_file)) for status in self._statuses),
        )
        spare = {status.name: self._tolerance(status) for status in self._statuses}
        yield self._gauge(
            "zraft_server_failure_tolerance",
            "How many more voters may fail before writes stop; only the leader reports it.",
            ((name, count) for name, count in spare.items() if count is not None),
        )

    def _memory(self) -> Iterator[Metric]:
        """Yield the memory of the nodes that have a process."""
        nodes = [(name, row.memory) for name, row in self._host.rows.items() if row.memory]
        yield self._gauge(
            "zraft_memory_used_bytes",
            "The memory that the node uses, as its tightest limit counts it.",
            ((name, memory.used_bytes) for name, memory in nodes),
        )
        yield self._gauge(
            "zraft_memory_room_bytes",
            "The node's share of that limit: of its cgroup, an rlimit, or the machine's memory.",
            ((name, memory.room_bytes) for name, memory in nodes),
        )
        yield self._gauge(
            "zraft_memory_fitting_quota_bytes",
            "The largest quota of the store that is safe with that share.",
            ((name, memory.fitting_quota_bytes) for name, memory in nodes),
        )

    def _syncs(self) -> Metric:
        family = HistogramMetricFamily(
            "zraft_disk_wal_fsync_duration_seconds",
            "How long it took to write a batch of the log and to make it durable.",
            labels=LABELS,
        )
        for status in self._statuses:
            counters = status.counters
            count = counters["storage.syncs"]
            buckets = [
                (str(limit_ms / 1000), count - counters.get(f"storage.syncs_over_{limit_ms}ms", 0))
                for limit_ms in SYNC_LIMITS_MS
            ]
            family.add_metric(
                (self._cluster, status.name),
                [*buckets, ("+Inf", count)],
                counters.get("storage.total_sync_us", 0) / 1e6,
            )
        return family

    def _counter(self, name: str, help_: str, counter: str) -> Metric:
        """Return one of the nodes' counters. An older node that lacks it has no sample."""
        family = CounterMetricFamily(name, help_, labels=LABELS)
        for status in self._statuses:
            if (count := status.counters.get(counter)) is not None:
                family.add_metric((self._cluster, status.name), count)
        return family

    def _peers(self, metric: PeerMetric) -> Metric:
        family = GaugeMetricFamily(metric.name, metric.help, labels=(*LABELS, "to"))
        for status in self._statuses:
            for peer in status.peers:
                value = metric.read(peer)
                if value is not None:
                    family.add_metric((self._cluster, status.name, peer.name), value)
        return family

    def _refused(self) -> Iterator[Metric]:
        """Yield the counts of refused frames: authentication failures, and all other reasons."""
        keys = CounterMetricFamily(
            "zraft_auth_refused_total",
            "Connections (port gate) and messages that were refused because of their key.",
            labels=(*LABELS, "port", "reason"),
        )
        dropped = CounterMetricFamily(
            "zraft_network_frames_dropped_total",
            "Frames that arrived at any socket of the node and were dropped.",
            labels=(*LABELS, "reason"),
        )
        for status in self._statuses:
            counts: Counter[str] = Counter()
            for counter, count in status.counters.items():
                found = DROPPED.fullmatch(counter)
                if found is None:
                    continue
                port, reason = found.groups()
                if reason in KEY_REASONS:
                    keys.add_metric((self._cluster, status.name, port, reason), count)
                else:
                    counts[reason] += count
            for reason, count in counts.items():
                dropped.add_metric((self._cluster, status.name, reason), count)
        yield keys
        yield dropped
