"""The last steps of creating or restoring a cluster from a hosts file: admitting hosts and clients.

The access keys are authorized after all hosts vote, so that no client's write is ever on one disk
only. A marker on the first host says that this is due. Without it, no start touches the keys, so
none brings back a key that was revoked.
"""

from collections.abc import Callable, Sequence
from pathlib import Path

from zraft.advice import Text, suggest
from zraft.cluster.connect.view import ClusterView, NotYet, with_leader
from zraft.cluster.health.conditions import Statuses, unmet
from zraft.cluster.provision.hosts_file import HostsFile
from zraft.cluster.provision.keyring import (
    MAX_LABEL,
    SHORTEST_KEY,
    add_row,
    authorize_keys,
    known_keys,
)
from zraft.errors import ControlError
from zraft.protocol.node import NewKey, NodeStatus
from zraft.storage.files import OS_FILES, DiskStep, replace_file
from zraft.storage.private import sync_names
from zraft.topology.keys import Role
from zraft.topology.paths import FIRST_START_FILE
from zraft.transport.deadlines import Deadline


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


def admit_hosts(
    cluster: ClusterView, hosts: HostsFile, timeout_ms: int, warn: Callable[[Text], None]
) -> None:
    """Authorize each host of the file to join with its own key. Idempotent; raises as `add_key`."""
    known = known_keys(cluster, timeout_ms)
    valid = {row.key for row in known.keys}
    # After a restore, waiting for the hosts protects no client. And a marker that stayed would go
    # unnoticed, until a later start waits for a list of hosts that the cluster no longer has.
    if any(key in valid for _, _, key in hosts.access_keys):
        _authorize_clients(cluster, hosts, timeout_ms, warn)
    have = valid | {member.key for member in known.members}
    missing = (host for host in hosts.hosts if host.key not in have)
    if new := [NewKey(key=one.key, role=Role.JOIN, label=one.name[:MAX_LABEL]) for one in missing]:
        authorize_keys(cluster, new, timeout_ms)


def admit_clients(
    cluster: ClusterView,
    hosts: HostsFile,
    absent: Sequence[str],
    timeout_ms: int,
    warn: Callable[[Text], None],
) -> NodeStatus:
    """Wait until the file's hosts vote, authorize its access keys, and return the leader."""
    count = len(hosts.without(absent))

    @with_leader
    def have_joined(leader: NodeStatus, statuses: Statuses) -> NodeStatus | NotYet:
        # There may be more, because a cluster can grow after its file was written.
        why = unmet(f"voters={max(count, len(leader.voters))}", statuses)
        return NotYet(why) if why else leader

    leader = cluster.watch(have_joined, Deadline(timeout_ms), f"voters={count} did not hold")
    _authorize_clients(cluster, hosts, timeout_ms, warn)
    return leader


def _authorize_clients(
    cluster: ClusterView, hosts: HostsFile, timeout_ms: int, warn: Callable[[Text], None]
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
            new = suggest("key add") + " makes a new file"
            warn(f"{label}.zraft is not valid: {refusal.what}; " + new)
    end_first_start(cluster.directory)
