"""Builds a node's `NodeStatus`.

This module only reads. Every value is this node's own view at one moment of its loop; two nodes may
disagree, which `cluster status` shows. Member ids are converted to names. Points in time are
reported as the host's CLOCK_MONOTONIC, which all its processes share.
"""

from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple, Protocol

import msgspec

from zraft import clock
from zraft.core.model import NOBODY, MemberId, Role
from zraft.core.raft import Raft
from zraft.core.state import FAR_MS
from zraft.faults.links import LinkFault
from zraft.machine.kv.commands import prefix_end
from zraft.machine.kv.store import KV
from zraft.node.admin.stuck import StuckTimers
from zraft.node.lost_files import LostFiles
from zraft.node.server.server import Server
from zraft.protocol.client import STALENESS_UNKNOWN_MS
from zraft.protocol.node import (
    BriefStatus,
    FaultRule,
    FaultStatus,
    GrownTimeouts,
    NodeStatus,
    PeerStatus,
    Preparation,
    WhoamiReply,
)
from zraft.storage.base import StorageStats
from zraft.transport.gate import ZapHandler
from zraft.transport.peers import PeerSockets

ROOT = b"sqlite/"
SAMPLES = 256
WINDOWS_MS = {
    "storage.syncs": 60_000,
    "storage.slow_syncs": 60_000,
    "leader.changes": 900_000,
    "leader.unplanned_changes": 900_000,
}
SAMPLE_MS = 4_000


class RecentCounts:
    """The samples of the counters in `WINDOWS_MS`.

    The counters are sampled when the status is requested, which the supervisor does regularly. So
    no iteration of the loop pays for it.
    """

    def __init__(self, now_ms: int) -> None:
        self._samples = {name: deque([(now_ms, 0)]) for name in WINDOWS_MS}

    def update(self, counters: Mapping[str, int], now_ms: int) -> dict[str, int]:
        """Return each counter's growth since the oldest sample within its window."""
        for name, samples in self._samples.items():
            if now_ms - samples[-1][0] >= SAMPLE_MS:
                samples.append((now_ms, counters[name]))
            while now_ms - samples[0][0] > WINDOWS_MS[name]:
                samples.popleft()
        return {name: counters[name] - samples[0][1] for name, samples in self._samples.items()}


class CounterSource(Protocol):
    """An object with counters, under dotted names that no other object uses."""

    def counters(self) -> Mapping[str, int]: ...


class StatusSources(NamedTuple):
    """The objects from which `node_status` reads."""

    whoami: WhoamiReply
    server: Server
    store: KV | None  # None for another machine
    peers: PeerSockets
    zap: ZapHandler | None  # None with ipc
    stuck: StuckTimers
    recent: RecentCounts
    faults: Callable[[], list[LinkFault]]
    rule_of: Callable[[LinkFault], FaultRule | None]
    node_faults: Callable[[], list[FaultStatus]]
    call_faults: Callable[[], list[FaultStatus]]
    storage_stats: Callable[[], StorageStats]
    lost_files: LostFiles
    worker_problem: Callable[[], str]
    counters: Sequence[CounterSource]
    dropped_lines: Callable[[], int]
    name_of: Callable[[MemberId], str]
    host_ms: Callable[[int], int]  # converts a time of the loop's clock, which faults may change
    locked_ms: int  # when it locked its directory, on the host's clock
    started_ms: int  # when it had read that, on the same clock
    settings: dict[str, dict[str, int | bool | str]]  # those that hosts should have in common
    restored_index: int  # the last one that was read from disk


def brief_status(sources: StatusSources, now_ms: int) -> BriefStatus:
    """Return the part of the status that is cheap enough to poll."""
    server, store = sources.server, sources.store
    staleness_ms = server.routing.reading.staleness_ms(now_ms)
    return BriefStatus(
        term=server.raft.term,
        leader=_name(sources, server.raft.leader_id),
        level=server.replica.level.number,
        store_bytes=0 if store is None else store.size_bytes,
        staleness_ms=None if staleness_ms == STALENESS_UNKNOWN_MS else staleness_ms,
        auth_version=server.replica.users.version,
        grown_timeouts=_grown_timeouts(server),
    )


def node_status(sources: StatusSources, now_ms: int) -> NodeStatus:
    """Return this node's view of itself and of the cluster."""
    whoami, server, raft = sources.whoami, sources.server, sources.server.raft
    state, leadership, store = raft.state, raft.state.leadership, sources.store
    configuration, newest = state.configuration, raft.snapshot
    host_now_ms = sources.host_ms(now_ms)
    began_ns = clock.monotonic_ns() - host_now_ms * 1_000_000  # where the host's clock stood at 0

    def mono_ns(loop_ms: int) -> int:
        return began_ns + sources.host_ms(loop_ms) * 1_000_000

    lost_file, is_damaged = sources.lost_files.find()
    counters = _counters(sources)
    status = NodeStatus(
        **msgspec.structs.asdict(brief_status(sources, now_ms)),
        name=whoami.name,
        member_id=whoami.member_id,
        cluster_id=whoami.cluster_id,
        pid=whoami.pid,
        incarnation=whoami.incarnation,
        version=whoami.version,
        role=raft.role.value,
        voted_for=_name(sources, state.voted_for),
        commit=raft.commit_index,
        applied=server.applied_index,
        last_index=raft.last_id.index,
        last_term=raft.last_id.term,
        persisted_index=state.log.persisted_index,
        timer_ms=timer_ms(raft, now_ms),
        last_contact_ms=_last_contact_ms(raft, now_ms),
        uptime_ms=host_now_ms - sources.started_ms,
        loading_ms=sources.started_ms - sources.locked_ms,
        restored_index=sources.restored_index,
        state_hash=None if server.replica.is_mid_call else f"{server.replica.digest():016x}",
        revision=0 if store is None else store.revision,
        store_max_bytes=0 if store is None else store.max_bytes,
        store_reclaimable_bytes=0 if store is None else store.reclaimable_bytes,
        largest_database_bytes=0 if store is None else largest_database_bytes(store),
        leader_since_mono_ns=None if leadership is None else mono_ns(leadership.started_ms),
        election_started_mono_ns=(
            None if leadership is None else mono_ns(state.campaign_started_ms)
        ),
        waiting=server.routing.waiting,
        write_wait_ms=server.routing.pending.proposals.waited_ms(now_ms),
        parked=server.routing.parked,
        peers=[_peer_status(sources, peer, now_ms) for peer in state.peers],
        faults=[_fault_status(sources, fault, now_ms) for fault in sources.faults()],
        node_faults=sources.node_faults(),
        call_faults=sources.call_faults(),
        counters=counters,
        recent=sources.recent.update(counters, host_now_ms),
        transfer_to=_name(sources, raft.transfer_to),
        lease_ms=raft.lease_left_ms(now_ms) or None,
        told_commit=max(raft.commit_index, state.told_commit),
        config_index=configuration.index,
        config_committed=configuration.index <= state.commit_index,
        voters=_names(sources, configuration.voters),
        outgoing=_names(sources, configuration.outgoing),
        learners=_names(sources, configuration.learners),
        joining=_names(sources, configuration.joining),
        removed=raft.is_removed,
        auth_enabled=server.replica.users.is_enabled,
        auth_outdated=server.routing.user_changes.affect_gateway(),
        rights_digest=server.replica.rights_digest,
        sessions=len(server.replica.sessions),
        newest_level=state.settings.level,
        election_max_ms=state.election_max_ms,
        mono_ns=clock.monotonic_ns(),
        now_ms=clock.host_now_ms(),
        first_index=raft.first_index,
        snapshot_index=0 if newest is None else newest.index,
        snapshot_term=0 if newest is None else newest.term,
        snapshot_bytes=0 if newest is None else newest.size_bytes,
        snapshot_taking=server.snapshots.is_taking,
        snapshot_verifying=sources.lost_files.is_verifying(),
        snapshot_is_lost=sources.lost_files.is_snapshot_lost(),
        snapshot_failure=server.snapshots.failure,
        stuck_ms=sources.stuck.own_ms,
        lost_file=str(lost_file or ""),
        lost_file_is_damaged=is_damaged,
        strangers=[] if sources.zap is None else sources.zap.strangers(now_ms),
        returned=[] if sources.zap is None else sources.zap.returned(now_ms),
        has_digest=server.replica.has_digest,
        settings=sources.settings,
        settled_index=server.settled_index,
        worker_problem=sources.worker_problem(),
        preparation=_preparation(server),
    )
    if server.user_code is None and server.replica.hold is None:
        return status
    return server.require_user_code().extend_status(status, now_ms)


def _preparation(server: Server) -> Preparation | None:
    """Return how far this node is with a snapshot that a follower waits for."""
    written_bytes = server.snapshots.sendable_bytes_written()
    if written_bytes is None or not server.snapshots.sending.waiting:
        return None
    return Preparation("writing a snapshot", written_bytes)


def _name(sources: StatusSources, member: MemberId) -> str | None:
    return None if member == NOBODY else sources.name_of(member)


def _names(sources: StatusSources, members: Sequence[MemberId]) -> list[str]:
    return sorted(map(sources.name_of, members))


def timer_ms(raft: Raft, now_ms: int) -> int | None:
    """Return the time until the election timeout; None if no election timer is running."""
    deadline_ms = raft.state.election_deadline_ms
    if raft.state.leadership is not None or deadline_ms == FAR_MS:
        return None
    return max(0, deadline_ms - now_ms)


def _grown_timeouts(server: Server) -> GrownTimeouts | None:
    cause, state = server.timeouts.cause, server.raft.state
    if cause is None:
        return None
    return GrownTimeouts(state.election_min_ms, state.election_max_ms, *cause)


def _last_contact_ms(raft: Raft, now_ms: int) -> int | None:
    contact_ms = raft.state.leader_contact_ms
    if raft.role is Role.LEADER or contact_ms is None:
        return None
    return max(0, now_ms - contact_ms)


def _peer_status(sources: StatusSources, peer: MemberId, now_ms: int) -> PeerStatus:
    name, connected = sources.name_of(peer), sources.peers.connected(peer)
    state = sources.server.raft.state
    configuration, leadership = state.configuration, state.leadership
    distance = sources.peers.distances.to(peer)
    identity = PeerStatus(
        name=name,
        connected=connected,
        member_id=f"{peer:016x}",
        voter=peer in configuration.electorate,
        joining=peer in configuration.joining,
        round_trip_us=None if distance is None else distance.round_trip_us,
        clock_ahead_us=None if distance is None else distance.ahead_us,
    )
    if leadership is None:
        return identity
    progress = leadership.progress[peer]
    transfer = sources.server.snapshots.sending.find(peer)
    return msgspec.structs.replace(
        identity,
        contact_ms=max(0, now_ms - progress.alive_ms),
        state=progress.state.value,
        match_index=progress.match_index,
        next_index=progress.next_index,
        inflight=len(progress.inflights),
        stuck_ms=sources.stuck.peer_ms(peer),
        snapshot_offset=None if transfer is None else transfer.acked,
        snapshot_bytes=None if transfer is None else transfer.meta.size_bytes,
    )


def _fault_status(sources: StatusSources, fault: LinkFault, now_ms: int) -> FaultStatus:
    return FaultStatus(
        kind=fault.kind,
        peers=sorted(sources.name_of(peer) for peer in fault.peers),
        hits=fault.hits,
        left_ms=None if fault.until_ms is None else max(0, fault.until_ms - now_ms),
        id=fault.fault_id,
        rule=sources.rule_of(fault),
    )


def _counters(sources: StatusSources) -> dict[str, int]:
    stats = sources.storage_stats()
    counted = {name: n for source in sources.counters for name, n in source.counters().items()}
    return {
        **counted,
        **{f"peer.{name}": n for name, n in sources.peers.counters().items()},
        "telemetry.dropped_lines": sources.dropped_lines(),
        "storage.syncs": stats.syncs,
        "storage.slow_syncs": sources.server.timeouts.slow_syncs,
        "storage.last_sync_us": stats.last_sync_us,
        "storage.max_sync_us": stats.max_sync_us,
        "storage.total_sync_us": stats.total_sync_us,
        **stats.slow_syncs,
        "storage.bytes_written": stats.bytes_written,
        "storage.segments": stats.segments,
        "storage.repaired_bytes": stats.repaired_bytes,
    }


def largest_database_bytes(store: KV) -> int:
    """Estimate how much of the quota the largest database of `zraft.sqlite` takes; 0 for none.

    To a node, such a database is only keys: `sqlite/NAME/b/BLOCK`. Their values are compressed, so
    the size of the file says little. A sum would visit millions of keys, and a running total would
    slow every write down. So this takes a sample.
    """
    sizes = Counter[bytes]()
    for key, size_bytes in store.sample_sizes(ROOT, prefix_end(ROOT), SAMPLES):
        name, _, rest = key.removeprefix(ROOT).partition(b"/")
        if rest.startswith(b"b/"):
            sizes[name] += size_bytes
    return max(sizes.values(), default=0)
