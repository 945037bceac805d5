"""Finding the nodes that could not start again, before they are stopped."""

from collections.abc import Mapping, Sequence

from zraft import clock
from zraft.advice import Text, suggest
from zraft.cluster.connect.supervisors.ownership import find_owner
from zraft.cluster.connect.view import ClusterView
from zraft.cluster.health.conditions import settled_index
from zraft.cluster.health.failures import can_replace, lost_file_text
from zraft.cluster.health.quorum import can_start_again, has_lost_state
from zraft.errors import ForeignDataError, StorageError
from zraft.machine.snapshot_checks import finding_of
from zraft.protocol.node import GetStatus, NodeStatus
lazy from zraft.storage.audit import audit_member
lazy from zraft.storage.directory import open_member

REPAIR_MS = 10_000
PATIENCE = 7  # times that: a graceful stop would let a `snapshot()` compute for over a minute
POLL_MS = 100
LEFT_RUNNING = "it was left running, because its memory may hold the last copy"
START_OTHERS = "start the nodes that are down, if there are any"


def await_repairs(
    cluster: ClusterView,
    names: Sequence[str],
    wait_ms: int,
    *,
    verify: bool = False,
    patient: bool = False,
) -> dict[str, NodeStatus]:
    """Wait for these nodes to repair their files; return the last status of each that answered.

    With `verify`, they first read their snapshots, however long that takes, to find damage that
    they do not know of. A `patient` wait includes silent nodes, and lasts while a repair advances.
    """
    request, deadline_ms = GetStatus(verify=verify, repair=True), clock.now_ms() + wait_ms
    statuses: dict[str, NodeStatus] = {}

    def is_pending(node: NodeStatus | None) -> bool:
        if node is None:
            return patient
        return (verify and node.snapshot_verifying) or bool(node.lost_file and node.snapshot_taking)

    while True:
        for name, reply in cluster.ask_all(names, request).items():
            if isinstance(reply, NodeStatus):
                is_writing = patient and _slices(reply) > _slices(statuses.get(name, reply))
                statuses[name] = reply
                if is_writing or (verify and reply.snapshot_verifying):
                    deadline_ms = clock.now_ms() + wait_ms
        names = [name for name in names if is_pending(statuses.get(name))]
        if not names or clock.now_ms() >= deadline_ms:
            return statuses
        request = GetStatus()  # or a disk that damages every new file would never let this end
        clock.pause(POLL_MS)


def _lost(statuses: Mapping[str, NodeStatus]) -> list[NodeStatus]:
    return [one for one in statuses.values() if not can_start_again(one)]


def _slices(node: NodeStatus) -> int:
    return node.counters.get("snapshot.slices", 0)


def stop_warnings(
    cluster: ClusterView, names: Sequence[str], *, now: bool = False
) -> dict[str, str]:
    """Return a warning for each of these nodes that would not start again, by name."""
    statuses = await_repairs(cluster, names, 0 if now else REPAIR_MS)
    return {one.name: _warning(one) for one in _lost(statuses)}


def _warning(node: NodeStatus) -> str:
    text = f"{node.name} {lost_file_text(node)}"
    if node.snapshot_taking:
        return f"{text}, unless it has finished its new snapshot"
    return text


def _is_repairable(node: NodeStatus) -> bool:
    """Return whether a snapshot may make up for the lost file."""
    return node.lost_file.endswith(".wal") or has_lost_state(node)


def check_files(cluster: ClusterView, names: Sequence[str]) -> None:
    """Check these nodes before a restart.

    Raises:
        ForeignDataError: one would not start again (exit 65).
    """
    statuses = await_repairs(cluster, names, REPAIR_MS, verify=True)
    # A node answers nothing while the user's `snapshot()` runs, which may be for its repair.
    silent = [name for name in names if name not in statuses or statuses[name].snapshot_verifying]
    if busy := [name for name in silent if _find_damage(cluster, name)]:
        statuses |= _await_known_losses(cluster, busy, verify=True)
    if lost := _lost(statuses):
        node, why = lost[0], LEFT_RUNNING
        if failure := _repair_failure(node):
            why += f". Its new snapshot has failed: {failure}"
        what = f"{node.name} {lost_file_text(node)}"
        raise ForeignDataError(what, why=why, try_=_cure(cluster, node))


def _await_known_losses(
    cluster: ClusterView, names: Sequence[str], *, verify: bool = False
) -> dict[str, NodeStatus]:
    """Wait patiently for these nodes' repairs. Refuse if one stays silent and unrepaired."""
    statuses = await_repairs(cluster, names, PATIENCE * REPAIR_MS, verify=verify, patient=True)
    for name in names:
        if name not in statuses and (damage := _find_damage(cluster, name)):
            raise ForeignDataError(
                f"{name} does not answer, and will not start again: {damage}",
                why=f"{LEFT_RUNNING}. It may be busy with a new snapshot",
                try_=(
                    "the same command again, when it answers",
                    "if it hangs and a majority is healthy: " + suggest("node stop", name),
                    "then: " + suggest("node replace", name),
                ),
            )
    return statuses


def _find_damage(cluster: ClusterView, name: str) -> str:
    """Return what a start would refuse in the files of a running node; empty if nothing is known.

    A node that is replacing a file can look damaged for a moment, so one finding proves nothing.
    """
    if cluster.file.member(name) is None:
        return ""
    owner = find_owner(cluster.directory / name)
    if owner.kind != "ours" or owner.stopped:  # a stop resumes a paused node, which then repairs
        return ""
    try:
        damage = audit_member(open_member(cluster.directory / name)).damage
    except ForeignDataError as error:
        return error.what
    except StorageError:  # the node may be able to read what this user cannot
        return ""
    return "" if damage is None else damage.what


def _repair_failure(node: NodeStatus) -> str:
    """Return why a node's snapshot has failed, unless none would make its loss good."""
    return node.snapshot_failure if _is_repairable(node) else ""


def _cure(cluster: ClusterView, node: NodeStatus) -> tuple[Text, ...]:
    if node.snapshot_taking:
        again = "the same command again, when it has written its new snapshot"
        return (START_OTHERS, f"then {again}") if settled_index(node) < node.applied else (again,)
    take, failure = suggest("snapshot take", node.name), _repair_failure(node)
    if failure and finding_of(failure) is None:
        return ("remove that cause, then: " + take,)
    statuses = cluster.statuses()
    whole = {name: one if one and can_start_again(one) else None for name, one in statuses.items()}
    if any(whole.values()) and can_replace(node.name, whole):
        return (suggest("node stop", node.name), "then: " + suggest("node replace", node.name))
    return (
        START_OTHERS,
        "or stop the programs that write, then: " + suggest("backup save FILE"),
        "then: " + suggest("backup restore FILE", cluster="NEW"),
        "if too little is left for a backup: " + suggest("kv export") + " > FILE    saves the keys",
    )
