"""Writes `known.json`, a host's cache of the cluster's members and access keys.

Nodes read it at their next start; the supervisor and commands use it to find other hosts and to
authenticate callers. All nodes of a host write the same file. It changes rarely, and is synced: a
file that was only renamed can be empty after a power cut. A start rebuilds one that is unreadable.
"""

import contextlib
from pathlib import Path

import msgspec

from zraft.core.model import MemberId, MemberInfo
from zraft.machine.replica import Replica
from zraft.node.discovery.access import NodeAccess, keys_of
from zraft.node.discovery.member_table import MemberTable
from zraft.storage.files import OS_FILES, Files
from zraft.system.filesystem import replacing
from zraft.topology.addresses import KNOWN_FILE, KnownMembers, read_known


class KnownFile:
    """Keeps `known.json` up to date with this node's member table and key table."""

    def __init__(
        self,
        directory: Path,
        cluster_id: str,
        *,
        where: MemberTable,
        replica: Replica,
        access: NodeAccess | None,
        files: Files = OS_FILES,
    ) -> None:
        """`directory` is the node's. `access` is None with ipc, where only etcd's API uses keys."""
        self._directory = directory
        self._cluster_id = cluster_id
        self._where = where
        self._replica = replica
        self._access = access
        self._files = files
        self._seen: tuple[dict[MemberId, MemberInfo], int, bool] = ({}, -1, False)

    def known(self) -> KnownMembers:
        """Return the current members and keys."""
        where = self._where
        return KnownMembers(
            cluster_id=self._cluster_id,
            index=max(where.index, self._replica.applied.index),
            members=where.known_members(),
            keys=keys_of(self._replica) if self._access is None else self._access.keys(),
            removed=where.removed,
        )

    def on_iteration(self) -> None:
        """Write the file if its contents have changed."""
        uses_cache = self._access is not None and self._access.uses_cache  # then its keys count
        seen = self._where.members, self._replica.keys.digest, uses_cache
        if seen[0] is self._seen[0] and seen[1:] == self._seen[1:]:
            return  # in nearly every iteration
        self._seen = seen
        new, old = self.known(), read_known(self._directory.parent)
        if old is not None and old.cluster_id == new.cluster_id:
            is_same = (old.members, old.keys) == (new.members, new.keys)
            if old.index > new.index or (is_same and old.index >= self._where.index):
                return  # another node of this host wrote the same or a newer state
        path = self._directory.parent / KNOWN_FILE
        temporary = f"{KNOWN_FILE}.{self._directory.name}.tmp"  # others write too
        with (
            contextlib.suppress(OSError),  # a full disk: the log still has it all
            replacing(path, temporary=temporary, files=self._files) as write,
        ):
            write(msgspec.json.format(msgspec.json.encode(new)) + b"\n")
