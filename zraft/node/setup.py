"""Reads and validates a node's name, cluster file and configuration before start-up.

This only reads. If something is wrong, the node exits with code 78 before it takes a lock or
creates a file.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from zraft.advice import suggest
from zraft.config import EXPLAIN, Config, Machine, to_jsonable
from zraft.core.model import MemberId, Settings
from zraft.errors import ConfigError, NotRunning, StorageError
from zraft.machine.base import StateMachine
from zraft.machine.kv.history import Bounds
from zraft.machine.kv.store import KV
from zraft.machine.levels import NEWEST
from zraft.machine.session_ops import SessionLimits
from zraft.node.server.ports import Limits, SnapshotLimits
from zraft.protocol.wire import MAX_BATCH_BYTES
from zraft.storage.base import Identity
from zraft.storage.private import make_socket_dir
from zraft.system import IS_LINUX
from zraft.topology.addresses import ENDPOINT_KINDS
from zraft.topology.keys import KeyPair
from zraft.topology.paths import ClusterFile, read_cluster_file, read_keys
lazy from zraft.machine.object_settings import load_with_build

if TYPE_CHECKING:
    from zraft.machine.build import Build

STEADY_MS = 1000
"""How long a new member on another host must respond without a gap before it is promoted."""

WINDOW_BYTES = 8 << 20
"""How much of the applied log stays in memory. A follower that lags more is served from disk."""


class NodePlan(NamedTuple):
    """A node's validated start-up parameters."""

    name: str
    cluster: ClusterFile
    config: Config
    names: dict[MemberId, str]  # of every member; looked up for each line of a trace
    machine: StateMachine  # in its initial state
    keys: KeyPair | None  # of this host; None with ipc
    objects: Sequence[type] = ()  # the classes beside the store
    build: Build | None = None  # None without a user's code
    start_directory: str = "/"  # the working directory before that code was imported

    @property
    def me(self) -> MemberId:
        """The member id that the cluster file gives to this name."""
        return self.cluster.member_id(self.name)

    @property
    def identity(self) -> Identity:
        """The cluster and member to which the data directory must belong."""
        return Identity(int(self.cluster.cluster_id, 16), self.me)

    @property
    def has_database(self) -> bool:
        """Whether the state machine, or a class beside the store, is a `Database`."""
        kinds = getattr(self.machine, "kind", None), *self.objects
        return any(hasattr(kind, "_zraft_durable") for kind in kinds)

    @property
    def takes_inner_iterations(self) -> bool:
        """Whether the node runs a class, or a state machine that keeps its state on disk."""
        machine = self.machine
        return bool(self.objects) or hasattr(machine, "kind") or hasattr(machine, "_zraft_durable")

    def name_of(self, member: MemberId) -> str:
        """Return a member's name, or its id in hex digits if it has none."""
        return self.names.get(member) or f"{member:016x}"

    def endpoints(self) -> dict[str, str]:
        """Return the endpoints to bind. With tcp, `ctl` and `local` are still Unix sockets."""
        cluster, name = self.cluster, self.name
        if self.keys is None:
            return {kind: cluster.endpoint(name, kind) for kind in ENDPOINT_KINDS}
        address = cluster.address(name)
        found: dict[str, str] = {
            kind: cluster.bound(address.endpoint(kind, "")) for kind in ENDPOINT_KINDS
        }
        return found | {
            "ctl": cluster.endpoint(name, "ctl"),
            "remote_ctl": found["ctl"],
            "local": f"ipc://{cluster.local_socket(name)}",
        }


def read_plan(directory: Path) -> NodePlan:
    """Read the cluster file above `directory` and check it for this node.

    Raises:
        ConfigError: there is no cluster file, it does not name this node, its settings are
            impossible, the state machine cannot be loaded, the socket directory cannot be made or
            is open to others, or the keys for tcp are missing or open to others.
        ForeignDataError: the file is not a cluster file, or is a newer one.
    """
    path = directory.parent / "cluster.toml"
    try:
        cluster = read_cluster_file(directory.parent)
    except NotRunning as error:
        raise ConfigError(f"{path} does not exist", why=error.why, try_=error.advice) from error
    if directory.name not in cluster.names:
        raise ConfigError(
            f"{path} has no node {directory.name}",
            why=f"its nodes are {', '.join(cluster.names)}",
            try_="start a node by its directory: --dir STATE/<cluster>/n1",
        )
    try:
        config = msgspec.convert(cluster.settings, Config)
    except msgspec.ValidationError as error:
        raise ConfigError(
            f"{path}: the settings are impossible",
            why=str(error),
            try_=EXPLAIN,
        ) from error
    prepare_socket_directory(Path(cluster.socket_dir))
    names = {cluster.member_id(name): name for name in cluster.names}
    keys = read_keys(directory.parent, cluster)
    try:
        start_directory = str(Path.cwd())
    except FileNotFoundError:  # it was deleted
        start_directory = "/"
    machine, objects, build = load_classes(config.machine)
    return NodePlan(
        directory.name, cluster, config, names, machine, keys, objects, build, start_directory
    )


def load_classes(settings: Machine) -> tuple[StateMachine, list[type], Build | None]:
    """Return the state machine, the classes beside the store, and the build of the user's code."""
    if settings == Machine():  # the store alone starts faster without the code for users' classes
        return KV(), [], None
    machine, objects, build = load_with_build(settings)
    return machine, objects, None if type(machine) is KV and not objects else build


def prepare_socket_directory(path: Path) -> None:
    """Make the directory for sockets if it is gone; ConfigError unless it is then private."""
    if not os.path.lexists(path):
        with contextlib.suppress(StorageError):  # reported below
            make_socket_dir(path)
    try_ = suggest("cluster up") + " creates it again"
    try:
        found = path.lstat()
    except OSError as error:
        raise ConfigError(
            f"{path}, the directory of the sockets, cannot be used",
            why=error.strerror or str(error),
            try_=try_,
        ) from error
    mode = stat.S_IMODE(found.st_mode)
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.getuid() or mode & 0o077:
        raise ConfigError(
            f"{path}, the directory of the sockets, is open to others",
            why=f"owner {found.st_uid}, mode {mode:04o}: others could replace the sockets",
            try_=try_,
        )


def common_settings(config: Config) -> dict[str, dict[str, int | bool | str]]:
    """Return the settings that should be equal on all hosts, for a node's status.

    `machine` and `etcd` hold a host's own paths and addresses, and `etcd` changes while nodes run.
    """
    sections = to_jsonable(config)
    return {name: values for name, values in sections.items() if name not in {"machine", "etcd"}}


def raft_settings(config: Config, transport: str) -> Settings:
    """Return the core's part of the configuration.

    A Unix socket that refuses a connection proves that its process is gone, and a promise that was
    made to it ends (`hint_ends_promise`). A refused tcp connection proves nothing: a firewall can
    send the RST while the leader lives and still answers lease reads. Nor does any refusal on
    macOS, where a live process refuses when its backlog is full.
    """
    timing, replication, limits = config.timing, config.replication, config.limits
    return Settings(
        election_min_ms=timing.election_min_ms,
        election_max_ms=timing.election_max_ms,
        heartbeat_ms=timing.heartbeat_ms,
        pre_vote=timing.pre_vote,
        check_quorum=timing.check_quorum,
        disconnect_hint=timing.disconnect_hint,
        lease=config.reads.lease,
        lease_drift_percent=config.reads.clock_drift_percent,
        hint_ends_promise=transport == "ipc" and IS_LINUX,
        max_inflight_messages=replication.max_inflight_messages,
        max_inflight_bytes=replication.max_inflight_bytes,
        max_batch_bytes=min(replication.max_batch_bytes, MAX_BATCH_BYTES),
        thrifty=replication.thrifty,
        apply_batch_entries=limits.apply_batch_entries,
        apply_batch_bytes=limits.apply_batch_bytes,
        trailing_entries=config.snapshot.trailing_entries,
        trailing_bytes=config.snapshot.trailing_bytes,
        held_bytes=config.snapshot.held_bytes,
        steady_ms=0 if transport == "ipc" else STEADY_MS,
        level=NEWEST.number,
        window_bytes=WINDOW_BYTES,
    )


def server_limits(config: Config) -> Limits:
    """Return the server's part. A sync counts as slow if it takes longer than a heartbeat."""
    limits, sessions, snapshot = config.limits, config.sessions, config.snapshot
    store = config.store
    return Limits(
        max_waiting_requests=limits.max_waiting_requests,
        max_parked_requests=limits.max_parked_requests,
        max_session_requests=limits.max_session_requests,
        max_uncommitted_bytes=limits.max_uncommitted_bytes,
        park_ms=2 * config.timing.election_max_ms,
        max_request_bytes=limits.max_request_bytes,
        apply_slice_ms=limits.apply_slice_ms,
        session_terms=SessionLimits(sessions.ttl_ms, sessions.max_sessions, sessions.max_bytes),
        store_bounds=Bounds(
            store.history_revisions,
            store.history_ms,
            store.history_bytes,
            store.max_bytes,
            store.max_txn_operations,
        ),
        sync_slow_ms=config.timing.heartbeat_ms,
        lease_reads=config.reads.lease,
        snapshots=SnapshotLimits(
            min_log_bytes=snapshot.min_log_bytes,
            size_percent=snapshot.size_percent,
            slice_ms=snapshot.slice_ms,
            chunk_bytes=snapshot.chunk_bytes,
            window_chunks=snapshot.window_chunks,
            max_bytes_per_s=snapshot.max_bytes_per_s,
        ),
    )
