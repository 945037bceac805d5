"""What saving, verifying and restoring return. Each result is the JSON of its command."""

from __future__ import annotations

from typing import Any, Literal

from msgspec import UNSET, UnsetType

from zraft.inputs.files import typed_path
from zraft.protocol.results import Result
lazy from zraft.cluster.checks.settings import Difference
lazy from zraft.cluster.lifecycle.up import NodePid
lazy from zraft.storage.backups import Backup, Settings
lazy from zraft.topology.addresses import KnownKey


class _AboutBackup(Result, kw_only=True):
    path: str
    cluster: str
    cluster_id: str
    state_machine: str
    objects: list[str]
    index: int
    term: int
    log_time_ms: int
    digest: str
    size_bytes: int
    crc: str
    voters: int
    settings: Settings | None


class SaveResult(_AboutBackup, tag="zraft.backup.save/1", kw_only=True):
    """A complete backup."""

    node: str  # whose state it is
    uninformed_hosts: list[str]  # their metrics do not show it
    elapsed_ms: int


class VerifyResult(_AboutBackup, tag="zraft.backup.verify/1", kw_only=True):
    """A backup, or a snapshot of etcd, of which every byte was checked."""

    keys: list[KnownKey]
    compared: Literal["state", "results", "hash", "structure"]
    etcd: dict[str, Any] | None
    extracted: list[str] | UnsetType = UNSET


class RestoreResult(Result, tag="zraft.backup.restore/1", kw_only=True):
    """A restored cluster that has a leader, and how it differs from the saved one."""

    backup: dict[str, Any]
    cluster: str
    cluster_id: str
    dir: str
    nodes: list[NodePid]
    leader: str | None
    term: int | None
    revision: int | None
    revision_note: str | None
    elapsed_ms: int
    changed_settings: list[Difference] | None  # None: the backup has none to compare
    keys: list[KnownKey]  # valid again, even if they were revoked after the backup
    warnings: list[str]
    etcd: dict[str, Any] | None
    etcd_urls: list[str]
    sqlite: dict[str, Any] | None
    join: str | None = None  # an invitation for further hosts


def backup_fields(backup: Backup) -> dict[str, Any]:
    """Return the fields that describe a backup in each result."""
    meta, origin = backup.meta, backup.origin
    return {
        "path": typed_path(backup.path),
        "cluster": origin.cluster,
        "cluster_id": f"{backup.cluster_id:016x}",
        "state_machine": origin.machine,
        "objects": str((origin.settings or {}).get("machine", {}).get("objects", "")).split(),
        "index": meta.index,
        "term": meta.term,
        "log_time_ms": meta.log_time_ms,
        "digest": f"{meta.digest:016x}",
        "size_bytes": meta.size_bytes,
        "crc": f"{meta.crc:08x}",
        "voters": len(meta.configuration.voters),
        "settings": origin.settings,
    }
