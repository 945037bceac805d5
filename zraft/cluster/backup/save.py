"""Saving a backup of a running cluster."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from zraft import clock
from zraft.cluster.backup.backups import copy_snapshot, has_state_files, origin_of, save_backup
from zraft.cluster.backup.last_backup import announce_backup
from zraft.cluster.backup.reporter import Reporter
from zraft.cluster.backup.results import SaveResult, backup_fields
from zraft.cluster.backup.scrubbing import Purpose
from zraft.cluster.backup.snapshots import TAKE_TIMEOUT_MS, take_snapshots
from zraft.cluster.connect.disks import disk_of
from zraft.cluster.connect.host_settings import with_host_settings
from zraft.cluster.connect.view import POLL_MS, ClusterView, portable_name
from zraft.cluster.health.conditions import settled_index
from zraft.errors import OutcomeUnknown, Unavailable, ZraftError
from zraft.protocol.node import NodeStatus
from zraft.protocol.supervisor import RecordBackup
from zraft.storage.backups import Backup, Destination, check_unused
from zraft.storage.backups import BackupStream as BackupStream  # noqa: PLC0414  # for a spec
from zraft.storage.directory import open_member
from zraft.storage.scratch import remove_abandoned_near
from zraft.transport.deadlines import Deadline

if TYPE_CHECKING:
    from zraft.client.sync.client import Client
    from zraft.protocol.client import Answer

FOLLOWER_MS = 3_000  # for a follower to learn of a commit


@dataclass(frozen=True, kw_only=True)
class SaveSpec:
    """What to save. `commit_barrier` gives the node and the index."""

    path: Destination
    node: str
    index: int  # an entry that the node has applied, and that the backup must contain
    begun_ms: int  # by `clock.now_ms`, before that entry; the backup's age counts from then
    purpose: Purpose = Purpose.FINAL


def commit_barrier(client: Client, timeout_ms: int) -> Answer:
    """Commit an empty entry. The answer's node and index cover all acknowledged writes."""
    deadline = Deadline(timeout_ms)
    while True:
        try:
            return client.noop(timeout=max(1, deadline.left_ms) / 1000)
        except OutcomeUnknown:  # as in a failover; a second empty entry does no harm
            if deadline.over:
                raise


def save_cluster(view: ClusterView, spec: SaveSpec, report: Reporter) -> SaveResult:
    """Write a backup to a new file or a stream, and tell all hosts about it."""
    with report.working("saving"):
        backup, node = write_cluster_backup(view, spec, report)
        finished = RecordBackup(index=backup.meta.index, age_ms=clock.now_ms() - spec.begun_ms)
        missed = announce_backup(view.directory, view.file, finished)
    took_ms = clock.now_ms() - spec.begun_ms
    return SaveResult(
        **backup_fields(backup), node=node, uninformed_hosts=missed, elapsed_ms=took_ms
    )


def write_cluster_backup(view: ClusterView, spec: SaveSpec, report: Reporter) -> tuple[Backup, str]:
    """Write a backup, within a step of `report`. Return it, and the node whose state it is."""
    remove_abandoned_near(view.link, view.directory)
    try:
        return _write(view, spec, report), spec.node
    except Unavailable:
        if (other := _other_source(view, spec)) is None:
            raise
        return _write(view, replace(spec, node=other), report), other


def on_follower(view: ClusterView, spec: SaveSpec) -> SaveSpec:
    """Return the spec with a follower that has the entry, if one soon does, to spare the leader."""
    deadline = Deadline(FOLLOWER_MS)
    while True:
        followers = [one for one in _sources(view) if one.role == "follower"]
        if ready := [one.name for one in followers if settled_index(one) >= spec.index]:
            return replace(spec, node=ready[0])
        if not followers or deadline.over:
            return spec
        clock.pause(POLL_MS)


def _other_source(view: ClusterView, spec: SaveSpec) -> str | None:
    """Return another node that has the entry."""
    ready = (one.name for one in _sources(view) if settled_index(one) >= spec.index)
    return next((name for name in ready if name != spec.node), None)


def _sources(view: ClusterView) -> list[NodeStatus]:
    """Return the nodes whose files can be read, the local ones first."""
    statuses, rows = view.overview()
    usable = [one for name, one in statuses.items() if one and rows[name].state != "unknown"]
    return sorted(usable, key=lambda one: view.file.member(one.name) is None)


def _write(view: ClusterView, spec: SaveSpec, report: Reporter) -> Backup:
    path, node, index = spec.path, spec.node, spec.index
    check_unused(path)
    origin = origin_of(with_host_settings(view, node))._replace(cluster=portable_name(view))
    progress = report.progress
    failure = None
    try:
        progress(f"{node} takes a snapshot")
        take_snapshots(view, [node], Deadline(TAKE_TIMEOUT_MS), progress)
    except ZraftError as error:  # with a full disk, a backup is needed all the more
        failure = error
    with disk_of(view, node, "everything" if failure else "snapshots") as directory:
        if backup := copy_snapshot(
            directory,
            path,
            origin,
            index=index,
            purpose=spec.purpose,
            progress=progress,
            warn=report.warning,
        ):
            return backup
        is_remote = view.file.member(node) is None
        if is_remote and has_state_files(open_member(directory, needs_log=False)):
            replaced = "a checkpoint replaced it before it was copied"
            raise Unavailable(
                f"{node} has no full snapshot, and only its own host can read its state's files",
                why=(failure.why or failure.what) if failure else replaced,
                try_=f"the same command on the host of {node}",
            )
        if failure:
            why = f" ({failure.why})" if failure.why else ""
            report.warning(f"{failure.what}{why}; this command loads the whole state instead")
        return save_backup(
            directory,
            path,
            origin,
            index=index,
            writing=True,
            purpose=spec.purpose,
            progress=progress,
            warn=report.warning,
        )
