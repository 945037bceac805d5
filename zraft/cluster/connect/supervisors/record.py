"""Reading the supervisor's `state.json` and `lock`, and deriving node status from them.

Reading has no side effects and needs no supervisor. `state.json` has the desired state, and the
locks show what is running; `NodeRow` combines both. Only a running supervisor has more, for
instance the time of a node's next restart.
"""

import os
from pathlib import Path
from typing import NamedTuple

import msgspec

from zraft import clock
from zraft.cluster.checks.gateways import gateway_row
from zraft.cluster.connect.supervisors.ownership import (
    Owner,
    find_owner,
    last_exit_noted,
    read_json,
    read_load_state,
)
from zraft.cluster.health.memory import node_memory
from zraft.config import BUILT_IN_MACHINE, Config
from zraft.errors import ConfigError, ForeignDataError, NotRunning, StorageError, ZraftError
from zraft.protocol.supervisor import NodeRecord, NodeRow, ProcessState, StateFile
from zraft.system import processes
from zraft.system.locks import LOCK_FILE, lock_holder
from zraft.system.memory import memory_limits
from zraft.topology.paths import ClusterFile, read_cluster_file

STATE_FORMAT = 1


class LockFile(msgspec.Struct, frozen=True):
    """The content of `supervisor/lock`, written by its holder once ready. The lock is the flock."""

    pid: int
    endpoint: str
    version: str
    owner: str = ""  # the entry in STATE that owns the directory: `zraft.cluster.lifecycle.aliases`


class RunningSupervisor(NamedTuple):
    """The holder of a cluster's supervisor lock; `endpoint` is empty until it is ready."""

    pid: int
    endpoint: str


def supervisor_dir(directory: Path) -> Path:
    """Return the directory of a cluster's supervisor."""
    return directory / "supervisor"


def find_cluster(directory: Path) -> ClusterFile | None:
    """Return the cluster file in a directory, None when there is none."""
    try:
        return read_cluster_file(directory)
    except NotRunning:
        return None


def recorded_config(cluster: ClusterFile) -> Config:
    """Return the settings that a cluster runs with.

    Raises:
        ConfigError: its file has a key or a value that this version does not know (exit 78).
    """
    try:
        return msgspec.convert(cluster.settings, Config)
    except msgspec.ValidationError as error:
        raise ConfigError(
            f'the settings in cluster.toml of "{cluster.name}" cannot be used',
            why=str(error),
            try_=(
                "if a newer version of zraft wrote them, use that version",
                "otherwise undo the last change to that file",
            ),
        ) from error


def has_users_code(cluster: ClusterFile) -> bool:
    """Return whether this host's nodes load anything but the built-in store."""
    machine = recorded_config(cluster).machine
    return machine.name != BUILT_IN_MACHINE or bool(machine.objects)


def find_supervisor(directory: Path) -> RunningSupervisor | None:
    """Return the holder of the supervisor's lock, or None if it is unlocked."""
    pid = lock_holder(supervisor_dir(directory) / LOCK_FILE)
    if pid is None:
        return None
    written = _read_lock_file(directory)
    return RunningSupervisor(
        pid, written.endpoint if written is not None and written.pid == pid else ""
    )


def supervisor_version(directory: Path) -> str:
    """Return the version of zraft that the running supervisor has; empty if none runs."""
    holder = find_supervisor(directory)
    written = _read_lock_file(directory)
    return written.version if holder and written and written.pid == holder.pid else ""


def recorded_owner(directory: Path) -> Path | None:
    """Return the entry in STATE that owned a directory when its last supervisor started."""
    written = _read_lock_file(directory)
    return Path(written.owner) if written is not None and written.owner else None


def recorded_sockets(lock: Path) -> Path | None:
    """Return the socket directory that a supervisor's lock file names."""
    written = read_json(lock, LockFile)
    return None if written is None else Path(written.endpoint.removeprefix("ipc://")).parent


def _read_lock_file(directory: Path) -> LockFile | None:
    return read_json(supervisor_dir(directory) / LOCK_FILE, LockFile)


def read_state(directory: Path) -> StateFile | None:
    """Return the supervisor's record, None when none was written yet.

    Deadlines from an earlier boot are treated as due.

    Raises:
        ForeignDataError: it is not such a record.
        StorageError: it cannot be read.
    """
    path = supervisor_dir(directory) / "state.json"
    try:
        state = msgspec.json.decode(path.read_bytes(), type=StateFile)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise StorageError(f"{path} cannot be read", why=error.strerror or str(error)) from error
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise ForeignDataError(f"{path} is not a supervisor's record", why=str(error)) from error
    if state.format > STATE_FORMAT:
        raise ForeignDataError(
            f"{path} has format {state.format}", why=f"this zraft reads up to {STATE_FORMAT}"
        )
    if state.boot_id == processes.boot_id():
        return state
    nodes = {name: _of_another_boot(record) for name, record in state.nodes.items()}
    return msgspec.structs.replace(state, nodes=nodes)


def _of_another_boot(record: NodeRecord) -> NodeRecord:
    return msgspec.structs.replace(
        record, crashes_ms=[], until_ms=None if record.until_ms is None else 0
    )


def rows_without_supervisor(directory: Path, cluster: ClusterFile) -> dict[str, NodeRow]:
    """Return the row of every node of this host as record and locks show it."""
    try:
        state = read_state(directory)
    except ZraftError:  # unreadable: use the locks alone; the next supervisor sets it aside
        state = None
    records = state.nodes if state is not None else {}
    rows = {}
    for name in (member.name for member in cluster.members):
        row = row_without_supervisor(name, directory / name, records.get(name))
        etcd = gateway_row(directory, cluster, name)
        limits = memory_limits(row.pid) if row.pid and row.state != "foreign" else []
        memory = node_memory(limits, len(cluster.members), has_gateway=etcd is not None)
        rows[name] = msgspec.structs.replace(row, etcd=etcd, memory=memory)
    return rows


def row_without_supervisor(name: str, directory: Path, record: NodeRecord | None) -> NodeRow:
    """Return a node's row from its record and lock, for when no supervisor is running.

    Args:
        directory: the member's directory.
        record: None when there is none, or it is unreadable: then the lock alone decides.
    """
    owner = find_owner(directory)
    if record is None:
        record = NodeRecord(desired="up" if owner.kind == "ours" else "down")
    last_exit = record.last_exit
    noted = last_exit_noted(directory) if owner.kind == "none" else None
    if noted is not None and (last_exit is None or last_exit.pid != noted.pid):
        last_exit = noted  # it ended after the record was written
    loading = read_load_state(directory, owner.pid)
    row = NodeRow(
        name=name,
        desired=record.desired,
        state=_state(owner, record),
        pid=owner.pid or None,
        incarnation=owner.incarnation,
        restarts=record.restarts,
        restart=record.restart,
        until_ms=None if record.until_ms is None else max(0, record.until_ms - clock.now_ms()),
        message=_message(owner, record),
        last_exit=last_exit,
        progress=loading.text,
        progress_mark=loading.mark,
    )
    return with_disk(row, directory)


def with_disk(row: NodeRow, directory: Path) -> NodeRow:
    """Add how full the disk of a node's directory is, as far as that is known."""
    try:
        disk, free = os.statvfs(directory), free_bytes(directory)
    except OSError:
        return row
    used = (disk.f_blocks - disk.f_bfree) * disk.f_frsize
    return msgspec.structs.replace(
        row,
        disk_free_bytes=free,
        disk_used_percent=None if free is None else 100 * used // max(1, used + free),
        inodes_used_percent=100 - 100 * disk.f_ffree // disk.f_files if disk.f_files else None,
    )


def free_bytes(directory: Path) -> int | None:
    """Return the free bytes available to this user on a directory's disk; None if unknown."""
    try:
        disk = os.statvfs(directory)
    except OSError:
        return None
    if not disk.f_blocks:  # ramfs, and some FUSE file systems
        return None
    return (disk.f_bfree if os.geteuid() == 0 else disk.f_bavail) * disk.f_frsize


def _state(owner: Owner, record: NodeRecord) -> ProcessState:
    match owner.kind:
        case "foreign":
            return "foreign"
        case "ours":
            return "paused" if owner.stopped else "running"
        case "none":
            return "fatal" if record.fatal else "down"


def _message(owner: Owner, record: NodeRecord) -> str:
    if owner.kind == "foreign":
        return f"process {owner.pid}, which is not ours, holds the lock of the directory"
    if owner.kind == "none" and record.desired != "down" and not record.fatal:
        return "ended while no supervisor ran"
    return record.fatal if owner.kind == "none" else ""
