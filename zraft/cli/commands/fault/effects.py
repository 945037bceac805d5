"""What to expect of a cluster under a fault, given its members and its leader."""

from collections.abc import Collection, Mapping, Sequence
from typing import Any

from zraft.advice import Text, suggest
from zraft.cli.output import join_and
from zraft.cli.targets import ResolvedTargets
from zraft.cluster.connect.targets import NodeView, electorate_of
from zraft.cluster.faults.descriptions import percent, where
from zraft.cluster.faults.views import FaultView
from zraft.cluster.health.quorum import majority
from zraft.faults.kinds import KINDS


def expected_effects(fault: FaultView, goal: ResolvedTargets) -> Sequence[Text]:
    """Return what to expect of the cluster under a fault of any kind."""
    file = goal.cluster.file
    timing: Mapping[str, Any] = file.settings.get("timing", {})
    if fault.calls is not None:
        is_per_host = file.elsewhere and not fault.calls.lease
        return ["each host counts the calls that reach its own nodes"] if is_per_host else []
    if not fault.nodes:
        return explain(fault, goal.nodes, goal.leader, timing)
    match fault.kind:
        case "disk-slow":
            return _slow(fault, goal.leader, timing.get("election_min_ms", 150))
        case "clock":
            return _clock(fault, has_lease_reads=bool(file.settings.get("reads", {}).get("lease")))
        case "track-writes":
            return [
                "each sync takes 10ms longer, and a crash point cuts the power",
                "cut it yourself: " + suggest("node kill", ",".join(fault.nodes), power_cut=True),
            ]
        case _ if fault.on == ["read"]:
            return ["a node reads its disk only to start, and to send or load a snapshot"]
        case _:
            return [
                "a node stops when it cannot make its log durable, and never retries",
                "it starts again when the fault is healed",
            ]


def _slow(fault: FaultView, leader: str | None, election_min_ms: int) -> list[str]:
    lines = [f"{join_and(fault.nodes)} cannot send or answer anything during the delay"]
    if leader not in fault.nodes:
        lines.append("writes are slower only if a majority needs these nodes")
    elif fault.delay_ms + fault.jitter_ms < election_min_ms:
        lines.append(f"every write waits for the disk of leader {leader}")
    else:
        lines.append(
            f"that exceeds the shortest election timeout ({election_min_ms}ms): "
            f"expect the next write to cost {leader} its leadership"
        )
        if len(fault.nodes) > 1:
            lines.append("if no majority is fast, the election timeouts grow until a leader lasts")
    return lines


def _clock(fault: FaultView, *, has_lease_reads: bool) -> list[str]:
    if fault.only == "wall":
        return ["Raft ignores the wall clock; only the dates that your classes get will change"]
    lines = []
    if fault.jump_ms < 0:
        lines.append("only the wall clock jumps back; the clock of the timers never does")
    if fault.clock_rate > 1 or fault.jump_ms > 0:
        lines.append("timers fire early; as a leader, such a node ends leases and locks early")
    if fault.clock_rate < 1:
        lines.append("timers fire late; as a leader, such a node may miss heartbeats")
    if has_lease_reads:
        lines.append("reads.lease is on: beyond reads.clock_drift_percent, reads can be stale")
    else:
        lines.append("reads and writes stay linearizable, and fencing tokens stay in order")
    return lines


def explain(
    fault: FaultView, nodes: Sequence[NodeView], leader: str | None, timing: Mapping[str, Any]
) -> list[str]:
    """Return what a fault of links means now: which nodes reach each other, and what to expect."""
    low, high = timing.get("election_min_ms", 150), timing.get("election_max_ms", 300)
    explainers = {"partition": _partition, "isolate": _isolate, "one-way": _one_way}
    if fault.kind in explainers:
        return explainers[fault.kind](fault, nodes, leader, f"{low}–{high}ms")
    return _delay(fault, low) if fault.kind == "delay" else _probabilistic(fault)


def _partition(
    fault: FaultView, nodes: Sequence[NodeView], leader: str | None, election: str
) -> list[str]:
    electorate = electorate_of(nodes)
    up = {node.name for node in nodes if node.up}
    lines = [
        " and ".join(
            f"{_listed(group)} {'is alone' if len(group) == 1 else 'reach only each other'}"
            for group in fault.groups
        )
        + "; clients still reach every node"
    ]
    strong = next((group for group in fault.groups if electorate.is_quorum(up & {*group})), None)
    if strong is None:
        lines.append(f"no side has {_a_quorum(nodes)}, so no node accepts writes")
    elif leader is None or leader not in strong:
        old = "" if leader is None else f"; {leader} cannot commit"
        where_is = "there is no leader" if leader is None else f"leader {leader} is in the minority"
        lines.append(
            f"{where_is}; expect a new leader among {_listed(electorate.voting(strong))} "
            f"in about {election}{old}"
        )
    else:
        weak = [name for group in fault.groups if group is not strong for name in group]
        verbs = ("refuses", "answers") if len(weak) == 1 else ("refuse", "answer")
        lines.append(
            f"leader {leader} keeps its quorum; {_listed(weak)} {verbs[0]} writes, and "
            f"{verbs[1]} only reads with --consistency stale"
        )
    return lines


def _isolate(
    fault: FaultView, nodes: Sequence[NodeView], leader: str | None, election: str
) -> list[str]:
    names = [name for group in fault.groups for name in group]
    rest = [node.name for node in nodes if node.up and node.name not in names]
    electorate = electorate_of(nodes)
    them = "it" if len(names) == 1 else "them"
    apart = f"{join_and(names)} cannot reach other nodes, nor be reached by them"
    lines = [f"{apart}; clients still reach {them}"]
    if not electorate.is_quorum(rest):
        lines.append(
            f"only {_listed(rest)} can reach each other, too few for {_a_quorum(nodes)}: no writes"
        )
    elif leader in names:
        lines.append(
            f"leader {leader} cannot commit any more; expect a new leader among "
            f"{_listed(electorate.voting(rest))} in about {election}"
        )
    else:
        stays = "" if leader is None else f"; leader {leader} stays"
        lines.append(f"{_listed(rest)} still have a quorum{stays}")
    return lines


def _one_way(
    fault: FaultView, nodes: Sequence[NodeView], leader: str | None, election: str
) -> list[str]:
    sources = list(dict.fromkeys(one for one, _ in fault.links))
    goals = list(dict.fromkeys(other for _, other in fault.links))
    hear, them = ("hears", "it") if len(goals) == 1 else ("hear", "them")
    still, senders = "hears" if len(sources) == 1 else "hear", _listed(sources)
    lines = [f"{_listed(goals)} no longer {hear} {senders}; {senders} still {still} {them}"]
    if leader is None:
        return lines
    electorate = electorate_of(nodes)
    deaf = [one for one, other in fault.links if other == leader]
    mute = [other for one, other in fault.links if one == leader]
    names = {node.name for node in nodes}
    if not electorate.is_quorum(names - {*mute}):
        lines.append(
            f"too few nodes hear leader {leader}: the others elect a new one in about {election}"
        )
    elif not electorate.is_quorum(names - {*deaf}):
        lines.append(
            f"leader {leader} gets responses from too few nodes: it steps down (check_quorum), "
            f"and the nodes elect a new leader"
        )
    elif asking := electorate.voting(mute):
        lines.append(f"{_listed(asking)} will ask for votes; nodes that hear {leader} refuse")
    return lines


def _a_quorum(nodes: Sequence[NodeView]) -> str:
    voters, outgoing = electorate_of(nodes)
    if outgoing:
        return "a quorum of both the old and the new voters"
    return f"a quorum of {majority(voters)}" + ("" if len(voters) == len(nodes) else " voters")


def _delay(fault: FaultView, election_min_ms: int) -> list[str]:
    spread_ms = fault.jitter_ms * (3 if fault.normal else 1)
    low_ms, high_ms = max(0, fault.delay_ms - spread_ms), fault.delay_ms + spread_ms
    late = f"{high_ms}ms" if low_ms == high_ms else f"{low_ms}–{high_ms}ms"
    lines = [f"{_share(fault)} on {where(fault)} arrive {late} late"]
    if not _hits_appends(fault):
        return lines
    if high_ms - low_ms >= election_min_ms:
        lines.append(
            f"that varies by more than the shortest election timeout ({election_min_ms}ms): "
            "followers may time out on a live leader; data stays correct, but writes may stall"
        )
    else:
        lines.append("each write that needs these links takes that much longer")
    return lines


def _probabilistic(fault: FaultView) -> list[str]:
    kind = KINDS[fault.kind]
    lines = [f"{_share(fault)} on {where(fault)} {kind.happens}", kind.means]
    if kind.as_if_lost and fault.rate > 0.5 and _hits_appends(fault):
        lines.append("so few heartbeats arrive that elections are likely")
    return lines


def _hits_appends(fault: FaultView) -> bool:
    """Return whether a fault affects heartbeats and writes, or their responses."""
    return not fault.messages or not {"append", "append-reply"}.isdisjoint(fault.messages)


def _share(fault: FaultView) -> str:
    kinds = f" ({', '.join(fault.messages)})" if fault.messages else ""
    return ("all messages" if fault.rate == 1 else f"{percent(fault.rate)} of the messages") + kinds


def _listed(names: Collection[str]) -> str:
    return " ".join(names) or "no node"
