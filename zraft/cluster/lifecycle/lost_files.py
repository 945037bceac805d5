"""Finding the nodes that could not start again, before they are stopped."""

from __future__ import annotations

from collections.abc import Sequence

from zraft import clock
from zraft.cluster.access.view import ClusterView
from zraft.cluster.health.conditions import settled_index
from zraft.cluster.health.failures import (
    can_replace,
    can_start_again,
    has_lost_state,
    lost_file_text,
)
from zraft.cluster.supervisors.ownership import find_owner
from zraft.errors import ForeignDataError
from zraft.machine.snapshot_checks import finding_of
from zraft.protocol.node import GetStatus, NodeStatus, TakeSnapshot

REPAIR_MS = 10_000
POLL_MS = 100
START_OTHERS = "start the nodes that are down, if there are any"


def find_lost(
    cluster: ClusterView,
    names: Sequence[str],
    wait_ms: int,
    *,
    verify: bool = False,
    awaited: Sequence[str] = (),
) -> list[NodeStatus]:
    """Return those of these nodes that would not start again. Wait for their repairs.

    With `verify`, they first read their snapshots, however long that takes, to find damage that
    they do not know of. The repairs of the `awaited` nodes may take as long as they advance.
    """
    request, deadline_ms = GetStatus(verify=verify, repair=True), clock.now_ms() + wait_ms
    statuses: dict[str, NodeStatus] = {}
    while True:
        for name, reply in cluster.ask_all(names, request).items():
            if isinstance(reply, NodeStatus):
                is_writing = name in awaited and _slices(reply) > _slices(statuses.get(name, reply))
                statuses[name] = reply
                if is_writing or (verify and reply.snapshot_verifying):
                    deadline_ms = clock.now_ms() + wait_ms
        names = [
            name
            for name, one in statuses.items()
            if (verify and one.snapshot_verifying) or (one.lost_file and one.snapshot_taking)
        ]
        if not names or clock.now_ms() >= deadline_ms:
            return [one for one in statuses.values() if not can_start_again(one)]
        request = GetStatus()  # or a disk that damages every new file would never let this end
        clock.pause(POLL_MS)


def _slices(node: NodeStatus) -> int:
    return node.counters.get("snapshot.slices", 0)


def stop_warnings(
    cluster: ClusterView, names: Sequence[str], *, now: bool = False
) -> dict[str, str]:
    """Return a warning for each of these nodes that would not start again, by name."""
    return {one.name: _warning(one) for one in find_lost(cluster, names, 0 if now else REPAIR_MS)}


def _warning(node: NodeStatus) -> str:
    text = f"{node.name} {lost_file_text(node)}"
    if node.snapshot_taking:
        return f"{text}, unless it has finished its new snapshot"
    if _may_repair_late(node):
        return f"{text}, unless a last snapshot makes up for that"
    return text


def _may_repair_late(node: NodeStatus) -> bool:
    """Return whether the snapshot of a graceful stop, or of a deploy, may make a loss good.

    Only a node with the user's code takes those. Before 0.11.0, it repairs nothing earlier, and
    does not tell whether its stop will take one.
    """
    return node.snapshot_is_lost is None and bool(node.build) and _is_repairable(node)


def _is_repairable(node: NodeStatus) -> bool:
    """Return whether a snapshot may make up for the lost file; never for the open segment."""
    if node.lost_file.endswith(".wal"):
        return node.counters.get("storage.segments") != 1
    return has_lost_state(node)


def check_files(cluster: ClusterView, names: Sequence[str], *, kills: bool = False) -> list[str]:
    """Check these nodes before a restart that stops or `kills` them; return warnings.

    Raises:
        ForeignDataError: one would not start again (exit 65).
    """
    found = find_lost(cluster, names, REPAIR_MS, verify=True)
    if asked := [one.name for one in found if _needs_request(cluster, one)]:
        cluster.ask_all(asked, TakeSnapshot())
        found = find_lost(cluster, names, REPAIR_MS, awaited=asked)
    # A stop's checkpoint may fit where a full snapshot did not. But a stop is no help if the
    # snapshot is stuck, or if the node is idle.
    failed = [
        one
        for one in found
        if one.name in asked and (one.snapshot_taking or one.applied == one.snapshot_index)
    ]
    if lost := failed or [one for one in found if kills or not _may_repair_late(one)]:
        node, why = lost[0], "it was left running, because its memory may hold the last copy"
        if failure := _repair_failure(node):
            why += f". Its new snapshot has failed: {failure}"
        what = f"{node.name} {lost_file_text(node)}"
        raise ForeignDataError(what, why=why, try_=_cure(cluster, node))
    return [*map(_warning, found)]


def _needs_request(cluster: ClusterView, node: NodeStatus) -> bool:
    """Return whether a node before 0.11.0 should be asked to replace its snapshot."""
    if node.snapshot_is_lost is not None or not has_lost_state(node):
        return False
    # It writes by path, so only its lock proves that no restored copy has taken that place.
    is_local = cluster.file.member(node.name) is not None
    return is_local and find_owner(cluster.directory / node.name).pid == node.pid


def _repair_failure(node: NodeStatus) -> str:
    """Return why a node's snapshot has failed, unless none would make its loss good."""
    return node.snapshot_failure if _is_repairable(node) else ""


def _cure(cluster: ClusterView, node: NodeStatus) -> tuple[str, ...]:
    if node.snapshot_taking:
        again = "the same command again, when it has written its new snapshot"
        return (START_OTHERS, f"then {again}") if settled_index(node) < node.applied else (again,)
    take, failure = f"zraft snapshot take {node.name}", _repair_failure(node)
    if failure and finding_of(failure) is None:
        return (f"remove that cause, then: {take}",)
    if has_lost_state(node) and not failure:  # before 0.11.0, a node repairs nothing by itself
        return (take,)
    statuses = cluster.statuses()
    whole = {name: one if one and can_start_again(one) else None for name, one in statuses.items()}
    if any(whole.values()) and can_replace(node.name, whole):
        return (f"zraft node stop {node.name}", f"then: zraft node replace {node.name}")
    return (
        START_OTHERS,
        "or stop the programs that write, then: zraft backup save FILE",
        "then: zraft backup restore FILE -C NEW",
        "if too little is left for a backup: zraft kv export > FILE    saves the keys",
    )
