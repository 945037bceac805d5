"""Each host's record of the cluster's last backup, from which the metric of its age is computed.

    STATE/<cluster>/supervisor/backup.json    of any backup
    STATE/<cluster>/supervisor/copy.json      of `backup follow`, so that no other hides its end

`backup save` tells all hosts once the file is complete and durable. Their clocks differ, so it
sends an age, and each host records a time by its own wall clock. A host that was unreachable then,
or joined later, knows only an older backup or none. So the record errs on the old side.
"""

import contextlib
from pathlib import Path

import msgspec

from zraft import clock
from zraft.cluster.connect.supervisors.record import supervisor_dir
from zraft.cluster.connect.supervisors.remote import ask_hosts, other_hosts
from zraft.errors import StorageError
from zraft.protocol.node import ControlFailure
from zraft.protocol.supervisor import KeptCopy, RecordBackup
from zraft.storage.files import OS_FILES, DiskStep, replace_file
from zraft.topology.paths import ClusterFile
from zraft.transport.control import ControlSockets

FORMAT = 1
FILE, COPY_FILE = "backup.json", "copy.json"
RECORD_MS = 5_000  # each host syncs a file


class _Record(msgspec.Struct, frozen=True):
    format: int
    index: int
    wall_ms: int  # when the cluster had the state that was saved


class _CopyRecord(_Record, frozen=True):
    every_ms: int


def announce_backup(directory: Path, cluster: ClusterFile, backup: RecordBackup) -> list[str]:
    """Record a finished backup on every host; return the hosts that have not confirmed it."""
    missed = []
    if cluster.members:
        try:
            record_backup(directory, backup)
        except StorageError:
            missed.append(cluster.host or "this host")
    if hosts := other_hosts(cluster):
        with ControlSockets(directory) as sockets:
            replies = ask_hosts(sockets, dict.fromkeys(hosts, backup)).finish(RECORD_MS)
        missed += [host.name for host in hosts if isinstance(replies[host], ControlFailure)]
    return missed


def record_backup(directory: Path, backup: RecordBackup) -> None:
    """Record a backup durably on this host, unless a later one is recorded. Raises StorageError."""
    before, wall_ms = _read(directory, FILE, _Record), _wall_ms() - backup.age_ms
    if before is None or before.index <= backup.index:
        _write(directory, FILE, _Record(FORMAT, backup.index, wall_ms))
    if backup.every_ms:
        _write(directory, COPY_FILE, _CopyRecord(FORMAT, backup.index, wall_ms, backup.every_ms))


def backup_age_ms(directory: Path) -> int | None:
    """Return the age of the last backup that this host knows of; None if it knows none."""
    record = _read(directory, FILE, _Record)
    return None if record is None else max(0, _wall_ms() - record.wall_ms)


def kept_copy(directory: Path) -> KeptCopy | None:
    """Return what this host last heard of a continuous copy, if anything."""
    record = _read(directory, COPY_FILE, _CopyRecord)
    if record is None:
        return None
    return KeptCopy(max(0, _wall_ms() - record.wall_ms), record.every_ms)


def _write(directory: Path, name: str, record: _Record) -> None:
    path = supervisor_dir(directory) / name
    with DiskStep("write", path):
        replace_file(OS_FILES, path, msgspec.json.encode(record) + b"\n")


def _read[R: _Record](directory: Path, name: str, kind: type[R]) -> R | None:
    """Return a record. An unreadable one counts as none, and the next backup replaces it."""
    with contextlib.suppress(OSError, ValueError, msgspec.MsgspecError):
        record = msgspec.json.decode((supervisor_dir(directory) / name).read_bytes(), type=kind)
        if record.format == FORMAT:
            return record
    return None


def _wall_ms() -> int:
    return clock.wall_time_ns() // 1_000_000
