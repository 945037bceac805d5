"""Contexts: local entries for remote clusters, stored as cluster directories without nodes.

    STATE/prod/cluster.toml   no members, tcp
    STATE/prod/known.json     where the members are, their keys, and the role of our key
    STATE/prod/host.key       the key of the access file

Anything that opens a cluster by name can therefore open a context: commands, `Client("prod")`.
"""

import contextlib
import os
from collections.abc import Iterable, Mapping
from pathlib import Path

import msgspec

from zraft import clock
from zraft.advice import suggest
from zraft.cluster.connect.credentials import AccessFile
from zraft.errors import ControlError, NotRunning
from zraft.protocol.node import KnownReply
from zraft.storage.files import OS_FILES, PRIVATE_DIRECTORY, DiskStep, replace_file
from zraft.storage.private import sync_names
from zraft.topology.addresses import KNOWN_FILE, KnownKey, KnownMembers, read_known
from zraft.topology.keys import KeyPair, Role, user_in, write_key_pair
from zraft.topology.paths import (
    FORMAT,
    ClusterFile,
    cluster_dir,
    read_cluster_file,
    render_cluster_file,
    socket_dir,
)

OLD_NS = 60_000_000_000


def is_context(cluster: ClusterFile) -> bool:
    """Return whether a cluster file describes a cluster that has no node on this host."""
    return cluster.transport == "tcp" and not cluster.members and not cluster.host


def may_ask_supervisors(directory: Path, cluster: ClusterFile) -> bool:
    """Return False for a context whose key is known to be a client's, reader's or user's.

    Supervisors refuse such a key, and the firewall rules for clients do not let it reach them.
    """
    known = read_known(directory) if is_context(cluster) else None
    roles = [key.role for key in known.keys if key.key == cluster.key] if known else []
    return not any(role in {Role.CLIENT, Role.READER} or user_in(role) for role in roles)


def use_access(
    name: str, access: AccessFile, environ: Mapping[str, str], *, restored: bool = False
) -> Path:
    """Create or update the context `name` from an access file; return its directory.

    With `restored`, it replaces the context of another cluster.

    Raises:
        ControlError: `name` is another cluster, or one with nodes here; nothing was done (exit 2).
        StorageError: a disk operation failed (exit 74).
    """
    directory = cluster_dir(name, environ)
    try:
        _check_same(read_cluster_file(directory), access, name, restored=restored)
    except NotRunning:
        _check_unused(directory)
    keys = access.key_pair
    cluster = context_file(directory, access.cluster_id, keys, environ)
    known = KnownMembers(cluster_id=access.cluster_id, index=access.index, members=access.members)
    before = read_known(directory)
    if before is not None and before.cluster_id == known.cluster_id and before.index >= known.index:
        known = before
    known = msgspec.structs.replace(known, keys=[KnownKey(cluster.key, access.role, access.label)])
    with DiskStep("write", directory):
        directory.mkdir(mode=PRIVATE_DIRECTORY, parents=True, exist_ok=True)
        sync_names(directory)
        write_key_pair(directory, keys)
        replace_file(OS_FILES, directory / KNOWN_FILE, msgspec.json.encode(known))
        text = render_cluster_file(cluster)  # written last: it marks the context as complete
        replace_file(OS_FILES, directory / "cluster.toml", text.encode())
    return directory


def context_file(
    directory: Path, cluster_id: str, keys: KeyPair, environ: Mapping[str, str]
) -> ClusterFile:
    """Return the cluster file of a context."""
    return ClusterFile(
        format=FORMAT,
        name=directory.name,
        cluster_id=cluster_id,
        transport="tcp",
        socket_dir=str(socket_dir(directory, environ)),
        base_port=0,
        ephemeral=False,
        key=keys.public.hex(),
    )


def is_old(directory: Path) -> bool:
    """Return whether a context's member list is due for a refresh. No local node updates it."""
    try:
        written_ns = (directory / KNOWN_FILE).stat().st_mtime_ns
    except OSError:
        return True
    return clock.wall_time_ns() - written_ns > OLD_NS


def update_known(directory: Path, answers: Iterable[KnownReply]) -> None:
    """Store the newest of the member lists that nodes returned. Disk errors are ignored."""
    newest = max((answer.known for answer in answers), key=lambda known: known.index, default=None)
    before = read_known(directory)
    if newest is None or (before is not None and newest.index < before.index):
        return
    if before is not None and newest.cluster_id != before.cluster_id:
        return  # hosts with the keys of a hosts file keep them for a restored cluster
    with contextlib.suppress(OSError):  # a cache
        replace_file(OS_FILES, directory / KNOWN_FILE, msgspec.json.encode(newest))


def store_known(directory: Path, known: KnownMembers) -> None:
    """Store a member list that an operator has supplied; StorageError if that fails."""
    with DiskStep("write", directory):
        replace_file(OS_FILES, directory / KNOWN_FILE, msgspec.json.encode(known))


def _check_same(cluster: ClusterFile, access: AccessFile, name: str, *, restored: bool) -> None:
    if is_context(cluster) and (restored or cluster.cluster_id == access.cluster_id):
        return
    why = "it is not the cluster that this file is for"
    if cluster.members:
        why = f"it has nodes on this machine: {', '.join(m.name for m in cluster.members)}"
    raise ControlError(
        f'there is a cluster "{name}" here already; it was left alone',
        why=why,
        try_=suggest(
            "cluster use FILE", cluster="NAME", note=f"gives this one another name than {name}"
        ),
    )


def _check_unused(directory: Path) -> None:
    """Refuse a directory that contains anything but an incomplete context."""
    mine = {KNOWN_FILE, "host.key", "supervisor"}
    try:
        others = {name for name in os.listdir(directory) if name.removesuffix(".tmp") not in mine}
    except FileNotFoundError:
        return
    if others:
        raise ControlError(
            f"{directory} is in use",
            why=f"it holds {', '.join(sorted(others)[:3])}",
            try_=suggest("cluster use FILE", cluster="NAME", note="takes another name"),
        )
