"""Keeping the clients of a stopped copy away from its original.

A copy of a cluster's directory names the original's sockets until its first start, and its ports
after that too. Another path proves no copy: it may be a link, a bind mount or a move. The proof is
a visible directory with another device or inode that uses those sockets. In doubt, there is none.

A cluster whose run directory is another user's gets the same treatment. Its nodes refuse to start
there, so whatever listens is that user's. Anyone can take the name in /tmp after a reboot.
"""

import os
from collections.abc import Iterator
from pathlib import Path

import msgspec

from zraft.errors import ZraftError
from zraft.system.directories import is_same_file
from zraft.system.interrupts import raise_if_read_interrupted
from zraft.system.locks import LOCK_FILE, lock_holder
from zraft.system.owners import other_owner
from zraft.topology.addresses import EndpointKind
from zraft.topology.holders import NODE_PROGRAM, find_holders, read_holder
from zraft.topology.paths import MOVED_FILE, ClusterFile, has_moved, read_cluster_file


class StoppedCopy(ClusterFile, frozen=True):
    """The cluster file of such a copy: it has no other hosts, and its endpoints lead nowhere."""

    original: str = ""  # empty if it is no copy, but its sockets are another user's

    def endpoint(self, name: str, kind: EndpointKind) -> str:
        """Return an endpoint at which nothing listens."""
        return f"ipc://{self.socket_dir}/{name}.{kind}"


class _Note(msgspec.Struct):
    """What we need of `node.json` and of the supervisor's lock file."""

    pid: int = 0
    owner: str = ""


def isolate_copy(link: Path, cluster: ClusterFile) -> ClusterFile:
    """Return the cluster file as a client may use it: a `StoppedCopy`, or else unchanged."""
    if isinstance(cluster, StoppedCopy):
        return cluster
    found = _find_original(link, cluster)
    if found is None and not _has_foreign_sockets(link, cluster):
        return cluster
    original = os.path.realpath(found) if found else ""
    alone = msgspec.structs.replace(cluster, socket_dir="/nonexistent", elsewhere=[])
    return StoppedCopy(**msgspec.structs.asdict(alone), original=original)


def why_stopped(cluster: ClusterFile) -> str:
    """Return the reason for an error about a stopped cluster."""
    why = "none of its nodes is running; its data is still there"
    if isinstance(cluster, StoppedCopy) and cluster.original:
        why += f". It was copied or moved from {cluster.original}, whose nodes were not contacted"
    elif isinstance(cluster, StoppedCopy):
        why += ". Another user has taken the directory of its sockets, which were not contacted"
    return why


def _has_foreign_sockets(link: Path, cluster: ClusterFile) -> bool:
    try:
        owner = other_owner(Path(cluster.socket_dir).parent)
        return bool(cluster.members) and owner not in {None, (link / "cluster.toml").stat().st_uid}
    except OSError as error:
        raise_if_read_interrupted(error)
        return False


def _find_original(link: Path, cluster: ClusterFile) -> Path | None:
    nodes = [link / member.name for member in cluster.members]
    if not any(os.access(node / "member.json", os.F_OK) for node in nodes) or any(
        map(_runs, nodes)
    ):
        return None
    for other in _candidates(link, cluster):
        if not is_same_file(other, link) and _has_same_endpoints(other, cluster):
            # Without /proc, only this slower test finds a node. Hard links share their locks.
            locks = (node / LOCK_FILE for node in nodes)
            own = (one for one in locks if not is_same_file(one, other / one.relative_to(link)))
            return None if any(map(lock_holder, own)) else other
    return None


def _runs(node: Path) -> bool:
    holder = read_holder(_read_note(node / "node.json").pid)
    return holder is not None and is_same_file(holder.cluster, node.parent)


def _candidates(link: Path, cluster: ClusterFile) -> Iterator[Path]:
    """Yield the directories in which nodes run, and the one that the sockets are named after."""
    holders = find_holders()
    yield from sorted({one.cluster for one in holders if one.program == NODE_PROGRAM})
    if os.path.lexists(link / MOVED_FILE):
        # A refused start has renamed our sockets, and the original may run only its supervisor.
        yield from (one.cluster for one in holders if not os.path.lexists(one.cluster / MOVED_FILE))
    owner = _read_note(link / "supervisor" / LOCK_FILE).owner
    entries = (link.parent / cluster.name, Path(owner or link))
    yield from (entry for entry in entries if not has_moved(entry, cluster))


def _has_same_endpoints(directory: Path, ours: ClusterFile) -> bool:
    try:
        theirs = read_cluster_file(directory)
    except ZraftError as error:
        raise_if_read_interrupted(error.__cause__ or error)
        return False
    return theirs.socket_dir == ours.socket_dir or (bool(ours.key) and theirs.key == ours.key)


def _read_note(path: Path) -> _Note:
    try:
        return msgspec.json.decode(path.read_bytes(), type=_Note)
    except (OSError, ValueError, msgspec.MsgspecError) as error:
        raise_if_read_interrupted(error)
        return _Note()
