"""Authorizing the access keys of a hosts file, once.

That is the last step of creating or restoring a cluster, after all hosts vote, so that no client's
write is ever on one disk only. A marker on the first host says that the step is due. Without it, no
start touches the keys, so none brings back a key that was revoked.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from zraft.cluster.connect.view import ClusterView
from zraft.cluster.provision.hosts_file import HostsFile
from zraft.cluster.provision.keyring import SHORTEST_KEY, add_row, known_keys
from zraft.errors import ControlError
from zraft.protocol.node import NewKey
from zraft.storage.files import OS_FILES, DiskStep, replace_file
from zraft.storage.private import sync_names
from zraft.topology.paths import FIRST_START_FILE


def begin_first_start(directory: Path, hosts: HostsFile) -> None:
    """Record that this host is about to create the cluster of these hosts."""
    if hosts.access_keys:
        with DiskStep("write", directory):
            replace_file(OS_FILES, directory / FIRST_START_FILE, b"")


def is_unfinished(directory: Path) -> bool:
    """Return whether this host has created a cluster, and has yet to authorize the keys."""
    return (directory / FIRST_START_FILE).exists() and (directory / "cluster.toml").exists()


def end_first_start(directory: Path) -> None:
    """Remove the marker, if there is one."""
    with DiskStep("write", directory):
        (directory / FIRST_START_FILE).unlink(missing_ok=True)
        sync_names(directory / FIRST_START_FILE)


def finish_if_in_use(
    cluster: ClusterView, hosts: HostsFile, timeout_ms: int, warn: Callable[[str], None]
) -> None:
    """Take the last step at once if one of the keys is valid already, as after a restore.

    Waiting for the hosts protects no client then. And a marker that stayed would go unnoticed,
    until a later start waits for a list of hosts that the cluster no longer has.
    """
    if is_unfinished(cluster.directory):
        valid = {row.key for row in known_keys(cluster, timeout_ms).keys}
        if any(key in valid for _, _, key in hosts.access_keys):
            maybe_authorize_keys(cluster, hosts, timeout_ms, warn)


def maybe_authorize_keys(
    cluster: ClusterView, hosts: HostsFile, timeout_ms: int, warn: Callable[[str], None]
) -> None:
    """Authorize the file's access keys if that is due. Unavailable without a leader (exit 6)."""
    if not is_unfinished(cluster.directory):
        return
    labels = {row.key: row.label for row in known_keys(cluster, timeout_ms).keys}
    for label, role, key in hosts.access_keys:
        if key in labels:
            continue
        # A backup may have the label for an older key, which must be revocable by itself.
        free = f"{label}-{key[:SHORTEST_KEY]}" if label in labels.values() else label
        try:
            add_row(cluster, NewKey(key=key, role=role, label=free), timeout_ms)
        except ControlError as refusal:
            warn(f"{label}.zraft is not valid: {refusal.what}; zraft key add makes a new file")
    end_first_start(cluster.directory)
