"""Explanations of why nodes are not serving, for errors such as "there was no leader"."""

from collections.abc import Iterable, Mapping

from zraft.advice import Text, joined, suggest
from zraft.cluster.health.conditions import lost_quorum
from zraft.cluster.health.memory import more_memory_advice
from zraft.cluster.health.quorum import Statuses, assess_quorum, can_start_again, has_lost_state
from zraft.errors import EXIT_CONFIG, EXIT_DATA, ChangedResultError, DivergedError, LevelError
from zraft.protocol.node import NodeStatus
from zraft.protocol.supervisor import LastExit, NodeRow

_WHAT_IS_LEFT = suggest(
    "doctor DIR...", cluster="", note="with the directories of all nodes: what is left"
)
RESCUE = (
    suggest("cluster down")
    + ", which prints DIR; "
    + suggest(
        "doctor DIR --new-cluster rescued -n 1 --accept-loss",
        cluster="",
        on="a host whose node has not diverged",
    )
)


def has_failed(row: NodeRow) -> bool:
    """Return whether a node is down because it crashed or cannot be started."""
    if row.state in {"running", "paused", "unknown"}:
        return False
    crashed = row.last_exit is not None and not row.last_exit.expected
    return row.state in {"fatal", "foreign"} or (crashed and row.desired == "up")


def has_stopped_for_its_code(row: NodeRow) -> bool:
    """Return whether a node is down until its code or its settings change."""
    return row.state == "fatal" and row.last_exit is not None and row.last_exit.code == EXIT_CONFIG


def has_diverged(row: NodeRow) -> bool:
    """Return whether a node is down because its state differs from that of the others."""
    last = row.last_exit
    return row.state == "fatal" and last is not None and last.reason == DivergedError.code


def needs_rescue(statuses: Statuses, rows: Mapping[str, NodeRow]) -> bool:
    """Return whether so many databases have diverged that the others can never be a quorum.

    No start rebuilds their rows, and a replacement needs a quorum. Beside other classes, we cannot
    know that it is the database which differs.
    """
    answers = [*filter(None, statuses.values())]
    has_one_class = all(len(status.loaded_objects) <= 1 for status in answers)
    has_database = any(status.sqlite_version for status in answers)
    return has_database and has_one_class and _lacks_sound_quorum(statuses, rows)


def _lacks_sound_quorum(statuses: Statuses, rows: Mapping[str, NodeRow]) -> bool:
    diverged = {name for name, row in rows.items() if has_diverged(row)}
    return bool(diverged and lost_quorum(statuses, {*statuses} - diverged))


def divergence_advice(names: list[str], statuses: Statuses, rows: Mapping[str, NodeRow]) -> Text:
    """Return the way out after these nodes have stopped over a difference."""
    if needs_rescue(statuses, rows):
        return "neither a start nor a deploy can help, so make a new cluster: " + RESCUE
    if _lacks_sound_quorum(statuses, rows):  # a start rebuilds a state that is in memory
        start = suggest("node start", ",".join(names))
        return "remove the cause, then " + start + "; only if that does not help: " + RESCUE
    if any(status.build for status in statuses.values() if status):
        return "remove the cause, then " + suggest("cluster deploy")  # which replaces those nodes
    return joined("; ", (suggest("node replace", name) for name in names))


def cannot_replay(last: LastExit | None) -> bool:
    """Return whether a node has exited because its code does not fit the entries of its log."""
    return last is not None and last.reason in {ChangedResultError.code, LevelError.code}


def has_changed_results(last: LastExit | None) -> bool:
    """Return whether a node has exited because its code computes other results than before."""
    return last is not None and last.reason == ChangedResultError.code


def edit_advice(cluster: str | None = None, *, has_leader: bool) -> Text:
    """Return how to keep an edit for which nodes have stopped. A deploy needs a leader."""
    deploy = suggest("cluster deploy", cluster=cluster)
    if has_leader:
        return deploy
    up = suggest("cluster up", cluster=cluster)
    return (
        "undo the edit, run `"
        + up
        + "`, edit again, then: "
        + deploy
        + "; if the old code is lost, and earlier results may change: "
        + up.with_flags("--accept-replay")
    )


def timeout_text(last: LastExit) -> str:
    """Return why the supervisor killed a node, if that was for a timeout."""
    return last.timeout and f"it made no progress within {last.timeout}"


def why_not_serving(row: NodeRow) -> str:
    """Describe a node's state, followed by the end of its stderr if it failed."""
    if row.progress:
        return f"{row.name} is {row.progress}"
    why = f"{row.name}: {row.message or row.state}"
    last = row.current_exit
    if last is not None and last.signal and not last.expected and row.state != "foreign":
        why += f"; its last process ended with {last.signal}"  # a signal leaves no error message
        if last.timeout and row.state != "fatal":  # then its message says so
            why += f", because {timeout_text(last)}"
    if last is not None and last.out_of_memory and row.state != "foreign":
        return f"{why}; it needs a higher memory limit"  # a traceback shows only the last straw
    if row.disk_is_full:
        why += "; its disk is full"  # so it could not write an error message
    if last is not None and last.stderr_tail and not last.expected and row.state != "foreign":
        why += f"\n{last.stderr_tail}"
    return why


def start_commands(names: Iterable[str], rows: Mapping[str, NodeRow]) -> list[Text]:
    """Return the commands that bring these nodes back. A start does nothing to a paused one."""
    by_verb: dict[str, list[str]] = {}
    for name in names:
        is_paused = name in rows and rows[name].state == "paused"
        by_verb.setdefault("resume" if is_paused else "start", []).append(name)
    return [suggest(f"node {verb}", ",".join(nodes)) for verb, nodes in by_verb.items()]


def revival_advice(down: Iterable[str], rows: Mapping[str, NodeRow]) -> tuple[Text, ...]:
    """Return what may restore a quorum. A start does not help against lost data or an edit."""
    exits = {name: rows[name].current_exit if name in rows else None for name in sorted(down)}
    edited = {name for name, last in exits.items() if has_changed_results(last)}
    lost = {name for name, last in exits.items() if last is not None and last.code == EXIT_DATA}
    startable = [name for name in exits if name not in edited | lost]
    is_stopped = all(row.pid is None and row.state != "unknown" for row in rows.values())
    starts_all = is_stopped and {*startable} == {*rows}
    advice: list[Text] = [suggest("cluster up")] if starts_all else start_commands(startable, rows)
    if any(last is not None and last.out_of_memory for last in exits.values()):
        advice.insert(0, more_memory_advice())
    if edited:
        advice.append(edit_advice(has_leader=False))
    if lost:
        advice.append(_WHAT_IS_LEFT)
    return tuple(advice)


def can_replace(name: str, statuses: Statuses) -> bool:
    """Return whether the other voters can form the quorum that `node replace` needs."""
    return assess_quorum({**statuses, name: None}, None).verdict != "lost"


def lost_data_advice(name: str, statuses: Statuses) -> list[Text]:
    """Return what to do about a node whose data is unusable."""
    if can_replace(name, statuses):
        return [suggest("node replace", name)]
    return [
        "the others have no quorum: start those that are down, each with its own directory",
        _WHAT_IS_LEFT,
    ]


def needs_restart(status: NodeStatus) -> bool:
    """Return whether a node has lost the files of a database, and a full snapshot has them."""
    is_tables = has_lost_state(status) and not status.lost_file.endswith(".snap")
    return is_tables and status.counters.get("snapshot.lacks_files") == 0


def lost_file_text(status: NodeStatus) -> str:
    """Return which file a node that runs has lost, and what that means for its next start."""
    how = "is damaged" if status.lost_file_is_damaged else "was deleted"
    if needs_restart(status):
        how += " or replaced, and only a restart rebuilds it"
    effect = "will have to replay its log" if can_start_again(status) else "will not start again"
    return f"{effect}: {status.lost_file} {how}"


def last_copy_text(name: str) -> str:
    """Return the warning about a node that stopped because its leader lacked committed writes."""
    return f"{name} stopped because there are two histories, and may hold the last copy of writes"


def with_reason(why: str, rows: Iterable[NodeRow]) -> str:
    """Return `why`, followed by the state of the first node that failed or is still loading."""
    first = next((row for row in rows if row.progress or has_failed(row)), None)
    return why if first is None else f"{why}\n{why_not_serving(first)}"
