"""Taking, listing and checking the snapshots of nodes, on whatever host they are."""

from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from zraft.advice import suggest
from zraft.cluster.backup.snapshot_files import SnapshotListing, find_snapshots
from zraft.cluster.connect.disks import disk_of
from zraft.cluster.connect.view import ClusterView, NotYet
from zraft.cluster.health.conditions import Statuses, leader_status, settled_index, written_text
from zraft.core.model import SnapshotMeta
from zraft.errors import NotFound, NotRunning, Unavailable, ZraftError
from zraft.protocol.node import Accepted, TakeSnapshot
from zraft.storage.directory import open_member
from zraft.storage.snapshots.reader import read_chunks
from zraft.transport.deadlines import Deadline, IdleTimeout

TAKE_TIMEOUT_MS = IdleTimeout(60_000)
STARTING = {"backoff", "starting"}


class _Request(NamedTuple):
    """A snapshot that a node's process has agreed to take."""

    name: str
    incarnation: int
    applied: int


class SectionSize(msgspec.Struct, frozen=True):
    """How much of a snapshot one section takes."""

    name: str
    chunks: int
    size_bytes: int


class VerifiedSnapshot(NamedTuple):
    """A snapshot of which every byte was checked."""

    file: SnapshotListing
    meta: SnapshotMeta
    member_names: dict[int, str]
    sections: list[SectionSize]


def take_snapshots(
    cluster: ClusterView, names: Sequence[str], deadline: Deadline, progress: Callable[[str], None]
) -> list[SnapshotListing]:
    """Have these nodes save all that they have applied. Raises as `ClusterView.ask` and `_wait`."""

    def take() -> list[SnapshotListing]:
        requests = [_begin(cluster, name) for name in names]
        return [_wait(cluster, request, deadline, progress) for request in requests]

    try:
        return take()
    except NotRunning, Unavailable:
        if deadline.over or not _wait_for_restarts(cluster, names, deadline):
            raise
    return take()  # only once more: it may be the snapshot that ends a node


def _wait_for_restarts(cluster: ClusterView, names: Sequence[str], deadline: Deadline) -> bool:
    """Wait until the restarted nodes have caught up; False if one is silent and not starting.

    The others need no leader for their snapshots, and may be cut off from the next one.
    """
    goal = 0

    def are_back(_statuses: Statuses) -> bool | NotYet:
        nonlocal goal
        rows = cluster.table()  # first, so that a node that no longer starts can answer
        statuses = cluster.statuses()
        if not goal and (leader := leader_status(statuses)):
            goal = leader.last_index  # a new leader's commit index may be too low
        for name in names:
            status = statuses.get(name)
            if status is None and (name not in rows or rows[name].state not in STARTING):
                return False
            if status is not None and status.uptime_ms > deadline.elapsed_ms:
                continue
            if status is None or not goal or status.applied < goal:
                return NotYet(f"{name} is starting, or has no leader")
        return True

    return cluster.watch(are_back, deadline, "no snapshot was taken")


def _begin(cluster: ClusterView, name: str) -> _Request:
    incarnation = cluster.whoami(name, timeout_ms=5_000).incarnation
    reply = cluster.ask(name, TakeSnapshot())
    assert isinstance(reply, Accepted), reply
    return _Request(name, incarnation, reply.index)


def _wait(
    cluster: ClusterView, request: _Request, deadline: Deadline, progress: Callable[[str], None]
) -> SnapshotListing:
    """Return the node's snapshot that covers the index, once it is there.

    Raises:
        ZraftError: the node reports that the snapshot failed.
        NotRunning: the node exited meanwhile.
        Unavailable: it takes too long, or the node was restarted.
    """
    name, incarnation, index = request
    slices = 0

    def there(statuses: Statuses) -> SnapshotListing | NotYet:
        nonlocal slices
        status = statuses.get(name)
        # `watch` counts only the first snapshot that it sees, and ours may follow an older one.
        is_checkpoint = status is not None and status.counters.get("snapshot.lacks_files")
        if status is not None and status.snapshot_verifying:
            deadline.on_progress()
            return NotYet("the node reads the snapshot that it already has")
        is_lost = status is not None and status.snapshot_is_lost
        is_useless = is_checkpoint or is_lost  # its replacement may have the same index
        if status is not None and (status.snapshot_index < index or is_useless):
            before, slices = slices, status.counters.get("snapshot.slices", 0)
            if slices > before:
                deadline.on_progress()
                progress(f"{name} is writing a snapshot{written_text(status)}")
        is_reported = status is not None and status.snapshot_index >= index
        if not is_useless and (cluster.file.member(name) or is_reported):
            for one in snapshots_of(cluster, name):
                if one.meta is not None and one.meta.index >= index:
                    return one
        if status is None:
            cluster.whoami(name)  # raises with the reason why it does not answer
        elif status.incarnation != incarnation:
            raise Unavailable(
                f"{name} was restarted while it took a snapshot", try_=suggest("logs tail", name)
            )
        elif status.snapshot_failure and not status.snapshot_taking:
            raise ZraftError(
                f"{name} has no snapshot at index {index}",
                why=status.snapshot_failure,
                try_=suggest("logs tail", name, e="snapshot.*"),
            )
        elif settled_index(status) < index and leader_status(statuses) is None:
            return NotYet("a majority must confirm its results; start the nodes that are down")
        return NotYet("the node writes it in slices, to keep serving requests")

    return cluster.watch(
        there,
        deadline,
        f"{name} did not finish its snapshot at index {index}",
        try_=(suggest("snapshot list"), suggest("logs tail", name, e="snapshot.*")),
    )


def snapshots_of(cluster: ClusterView, name: str) -> list[SnapshotListing]:
    """Return the snapshots of a node, on whatever host it is. Raises as `find_snapshots`."""
    with disk_of(cluster, name, "heads") as directory:
        found = find_snapshots(directory)
    if cluster.file.member(name) is not None:
        return found
    return [one._replace(path=Path(name, "snap", one.path.name)) for one in found]  # remote


def verify_snapshot(cluster: ClusterView, name: str, index: int | None = None) -> VerifiedSnapshot:
    """Read all of a node's newest snapshot, or of the one that ends at `index`.

    Raises:
        NotFound: it has no such snapshot.
        CorruptLogError: the snapshot is damaged.
    """
    chunks: Counter[str] = Counter()
    sizes: Counter[str] = Counter()
    with disk_of(cluster, name, "snapshots") as directory:
        member = open_member(directory)
        file = _chosen(directory, index)
        if file.error is not None:
            raise file.error
        assert file.meta is not None
        for section, chunk in read_chunks(file.path, file.meta):
            chunks[section] += 1
            sizes[section] += len(chunk)
    return VerifiedSnapshot(
        file,
        file.meta,
        member_names={member_id: name for name, member_id in member.members},
        sections=[SectionSize(section, count, sizes[section]) for section, count in chunks.items()],
    )


def _chosen(directory: Path, index: int | None) -> SnapshotListing:
    node, found = directory.name, find_snapshots(directory)
    if index is not None:
        found = [one for one in found if one.path.name.startswith(f"{index:020d}-")]
    if not found:
        which = "no snapshot" if index is None else f"no snapshot that ends at index {index}"
        try_ = suggest("snapshot take", node) if index is None else suggest("snapshot list", node)
        raise NotFound(f"{node} has {which}", try_=try_)
    return found[-1]
