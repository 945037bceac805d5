"""Faults on the command line: parsing their flags, listing them, and predicting their effects.

This module is pure: it takes names, links and numbers, and returns texts and documents. What a
fault means depends on all links that are cut, by any fault, and on the current leader.
"""

from __future__ import annotations

import random
import re
import typing
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any

from zraft.call_faults import kinds as call_kinds
from zraft.cli.durations import format_ms, parse_duration_ms
from zraft.cli.output import join_and
from zraft.cluster.connect.targets import NodeView, electorate_of, resolve
from zraft.cluster.faults.views import FaultView
from zraft.cluster.health.quorum import Electorate, majority
from zraft.errors import ControlError
from zraft.faults.node_faults import COUNTED, parameters
from zraft.protocol.node import CUTS, NODE_FAULTS, CallSelector, FaultKind

NOTHING = "–"
_RATE = re.compile(r"(\d+(?:\.\d+)?|\.\d+)(%?)")
_RANDOM = re.compile(r"random:(\d+)")

Link = tuple[str, str]


# ----------------------------------------------------------------------------------------- parsing


def parse_rate(text: str) -> float:
    """Return the part that `30%` or `0.3` means: above 0, at most 1. ControlError otherwise."""
    match = _RATE.fullmatch(text.strip())
    rate = float(match[1]) / (100 if match[2] else 1) if match else 0.0
    if not 0 < rate <= 1:
        raise ControlError(
            f'--rate: "{text}" is not a valid rate',
            why="a rate is greater than 0 and at most 100%",
            try_="--rate 30%   or   --rate 0.3",
        )
    return rate


def parse_ms(text: str, flag: str) -> int:
    """Return the milliseconds of `200` or of a duration, `200ms`: the flag's name has the unit."""
    return int(text) if text.isdecimal() and len(text) < 10 else parse_duration_ms(text, flag)


def parse_links(words: Sequence[str], nodes: Sequence[NodeView], rng: random.Random) -> list[Link]:
    """Return the links that `FROM:TO` words mean, each once; both sides are targets, `*` is all.

    Raises:
        ControlError: not a link, or one from a node to itself only (exit 2).
        Unavailable: a role that no node has now (exit 6).
    """
    found: list[Link] = []
    for word in words:
        if word == "*":
            word = "*:*"
        parts = [part.replace("#", ":") for part in _RANDOM.sub(r"random#\1", word).split(":")]
        if len(parts) != 2 or not all(parts):
            raise ControlError(
                f'"{word}" is not a link',
                why="a link is FROM:TO; each side is a node, a role or *",
                try_="n1:n2   leader:followers   '*:n3'   '*'",
            )
        sides = [resolve([part], nodes, rng) for part in parts]
        pairs = [(one, other) for one in sides[0] for other in sides[1] if one != other]
        if not pairs:
            raise ControlError(f'"{word}" does not link two different nodes')
        found += [pair for pair in pairs if pair not in found]
    return found


RPCS = ("append", "vote", "snapshot")
"""The three RPCs of the Raft paper, named as in `zraft.faults.kinds`."""


def parse_messages(rpc: str | None, kind: str | None) -> list[str]:
    """Return the messages that `--rpc` and `--kind` choose; none chosen means all of them."""
    for flag, value, known in (
        ("--rpc", rpc, RPCS),
        ("--kind", kind, ("request", "reply")),
    ):
        if value is not None and value not in known:
            raise ControlError(
                f'{flag}: no "{value}"',
                why="heartbeats count as append, pre-votes as vote",
                try_=f"{flag} {'   or   '.join(known)}",
            )
    if rpc is None and kind is None:
        return []
    suffixes = {"request": [""], "reply": ["-reply"], None: ["", "-reply"]}[kind]
    return [name + end for name in ([rpc] if rpc else RPCS) for end in suffixes]


def parse_kind(text: str | None) -> FaultKind | None:
    """Return the kind of `--kind`; ControlError for one that does not exist."""
    kinds: tuple[FaultKind, ...] = typing.get_args(FaultKind)
    if text is None:
        return None
    for kind in kinds:
        if kind == text:
            return kind
    raise ControlError(f'--kind: no fault "{text}"', why=f"possible values: {', '.join(kinds)}")


# -------------------------------------------------------------------------------- --- active faults


def fault_document(fault: FaultView) -> dict[str, Any]:
    """Return a fault for `--json`."""
    document: dict[str, Any] = {"id": fault.id, "kind": fault.kind}
    if fault.calls is not None:
        document |= _call_fault_fields(fault.calls, fault.delay_ms)
    elif fault.nodes:
        document |= _node_fault_fields(fault)
    elif fault.kind == "partition":
        document["groups"] = fault.groups
    elif fault.kind == "isolate":
        document["nodes"] = [name for group in fault.groups for name in group]
    document["links"] = [f"{one}:{other}" for one, other in fault.links]
    if len(fault.links) == 1:
        document["link"] = document["links"][0]
    if fault.kind not in CUTS | NODE_FAULTS and fault.calls is None:
        document |= {"rate": fault.rate, "messages": fault.messages, "seed": fault.seed}
    if fault.kind == "delay":
        dist = "normal" if fault.normal else "uniform"
        document |= {"delay_ms": fault.delay_ms, "jitter_ms": fault.jitter_ms, "dist": dist}
    return document | {
        "by": fault.by,
        "age_s": round(fault.age_ms / 1000, 1),
        "expires_s": None if fault.left_ms is None else round(fault.left_ms / 1000, 1),
        "hits": fault.hits,
        "where": where(fault),
        "params": params(fault),
    }


def _call_fault_fields(calls: CallSelector, delay_ms: int) -> dict[str, Any]:
    key = calls.key.decode(errors="backslashreplace") or None
    return {
        "key": None if calls.prefix else key,
        "prefix": key if calls.prefix else None,
        "call": calls.call or None,
        "lease": calls.lease or None,
        "nth": calls.nth if calls.seed is None else None,
        "times": calls.times,
        "seed": calls.seed,
        "delay_ms": delay_ms,
    }


def _node_fault_fields(fault: FaultView) -> dict[str, Any]:
    fields: dict[str, Any] = {"nodes": fault.nodes, "seed": fault.seed}
    if fault.on:
        fields |= {"on": fault.on, "rate": fault.rate}
    if fault.kind == "disk-slow":
        fields |= {"delay_ms": fault.delay_ms, "jitter_ms": fault.jitter_ms}
    if fault.kind == "clock":
        fields |= {"clock_rate": fault.clock_rate, "jump_ms": fault.jump_ms, "only": fault.only}
    return fields


def where(fault: FaultView) -> str:
    """Return the nodes or links: `n1,n2 | n3`, `n1`, `n5:n2`, `n5:n1,n2`."""
    if fault.calls is not None:
        return call_kinds.subject(fault)
    if fault.nodes:
        return ",".join(fault.nodes)
    if fault.kind == "partition":
        return " | ".join(",".join(group) for group in fault.groups)
    if fault.kind == "isolate":
        return ",".join(name for group in fault.groups for name in group)
    sources = list(dict.fromkeys(one for one, _ in fault.links))
    goals = list(dict.fromkeys(other for _, other in fault.links))
    whole = {(one, other) for one in sources for other in goals if one != other}
    if whole == set(fault.links):
        if set(sources) == set(goals) and len(sources) > 1:
            return f"all links between {','.join(sources)}"
        return f"{','.join(sources)}:{','.join(goals)}"
    return " ".join(f"{one}:{other}" for one, other in fault.links)


def params(fault: FaultView) -> str:
    """Return the numbers: `30% of append`, `200±50ms normal`."""
    if fault.calls is not None:
        return call_kinds.parameters(fault)
    if fault.nodes:
        return parameters(fault) or NOTHING
    words = []
    if fault.kind == "delay":
        jitter = f"±{fault.jitter_ms}" if fault.jitter_ms else ""
        words.append(f"{fault.delay_ms}{jitter}ms" + (" normal" if fault.normal else ""))
    if fault.kind not in CUTS and (fault.kind != "delay" or fault.rate < 1):
        words.append(percent(fault.rate))
    if fault.messages:
        words.append(f"of {','.join(fault.messages)}")
    return " ".join(words) or NOTHING


def percent(rate: float) -> str:
    """Return a rate for people."""
    return f"{100 * rate:g}%"


def hits(fault: FaultView) -> str:
    """Return the number of affected messages or operations: `1 204 dropped`."""
    return f"{fault.hits:,}".replace(",", " ") + f" {_counted(fault.kind)}"


def _counted(kind: str) -> str:
    from zraft.faults.kinds import KINDS  # only now: most clusters have no fault

    counted = COUNTED | call_kinds.COUNTED | {name: made.counted for name, made in KINDS.items()}
    return next((word for name, word in counted.items() if name == kind), "dropped")


def one_line(document: Mapping[str, Any]) -> str:
    """Return the line of `cluster status` about a fault: `f3 delay n5:n2 200±50ms (18s left)`."""
    left_s = document["expires_s"]
    until = "until healed" if left_s is None else f"{format_ms(left_s * 1000)} left"
    numbers = "" if document["params"] == NOTHING else f" {document['params']}"
    done = f"{document['hits']} {_counted(document['kind'])}"
    return f"{document['id']} {document['kind']} {document['where']}{numbers} ({until}, {done})"


# ------------------------------------------------------------------------------- -------- effects


def sides(names: Sequence[str], faults: Iterable[Mapping[str, Any]]) -> list[list[str]]:
    """Return the connected components of the links that work both ways, largest first."""
    cut = {
        tuple(link.split(":"))
        for fault in faults
        if fault["kind"] in CUTS
        for link in fault["links"]
    }
    left, found = list(names), []
    while left:
        side = [left.pop(0)]
        for one in side:
            near = [name for name in left if not {(one, name), (name, one)} & cut]
            side += near
            left = [name for name in left if name not in near]
        found.append(sorted(side, key=list(names).index))
    return sorted(found, key=len, reverse=True)


def cut_off(
    names: Sequence[str], faults: Iterable[Mapping[str, Any]], electorate: Electorate | None = None
) -> list[str]:
    """Return the nodes on sides that have no quorum, empty when nothing is cut."""
    found = sides(names, faults)
    if len(found) == 1:
        return []
    electorate = electorate or Electorate(names)
    weak = {name for side in found if not electorate.is_quorum(side) for name in side}
    return [name for name in names if name in weak]


def explain(
    fault: FaultView,
    nodes: Sequence[NodeView],
    leader: str | None,
    timing: Mapping[str, Any],
) -> list[str]:
    """Return what a fault means now: which nodes reach each other, and what to expect."""
    low, high = timing.get("election_min_ms", 150), timing.get("election_max_ms", 300)
    match fault.kind:
        case "partition":
            return _partition(fault, nodes, leader, f"{low}–{high}ms")
        case "isolate":
            return _isolate(fault, nodes, leader, f"{low}–{high}ms")
        case "one-way":
            return _one_way(fault, nodes, leader, f"{low}–{high}ms")
        case "delay":
            return _delay(fault, low)
        case _:
            return _some(fault)


def _partition(
    fault: FaultView, nodes: Sequence[NodeView], leader: str | None, election: str
) -> list[str]:
    electorate = electorate_of(nodes)
    up = {node.name for node in nodes if node.up}
    lines = [
        " and ".join(
            f"{listed(group)} {'is alone' if len(group) == 1 else 'reach only each other'}"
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
            f"{where_is}; expect a new leader among {listed(electorate.voting(strong))} "
            f"in about {election}{old}"
        )
    else:
        weak = [name for group in fault.groups if group is not strong for name in group]
        verbs = ("refuses", "answers") if len(weak) == 1 else ("refuse", "answer")
        lines.append(
            f"leader {leader} keeps its quorum; {listed(weak)} {verbs[0]} writes, and "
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
            f"only {listed(rest)} can reach each other, too few for {_a_quorum(nodes)}: no writes"
        )
    elif leader in names:
        lines.append(
            f"leader {leader} cannot commit any more; expect a new leader among "
            f"{listed(electorate.voting(rest))} in about {election}"
        )
    else:
        stays = "" if leader is None else f"; leader {leader} stays"
        lines.append(f"{listed(rest)} still have a quorum{stays}")
    return lines


def _one_way(
    fault: FaultView, nodes: Sequence[NodeView], leader: str | None, election: str
) -> list[str]:
    sources = list(dict.fromkeys(one for one, _ in fault.links))
    goals = list(dict.fromkeys(other for _, other in fault.links))
    hear, them = ("hears", "it") if len(goals) == 1 else ("hear", "them")
    still, senders = "hears" if len(sources) == 1 else "hear", listed(sources)
    lines = [f"{listed(goals)} no longer {hear} {senders}; {senders} still {still} {them}"]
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
        lines.append(f"{listed(asking)} will ask for votes; nodes that hear {leader} refuse")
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


def _some(fault: FaultView) -> list[str]:
    from zraft.faults.kinds import KINDS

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


def listed(names: Collection[str]) -> str:
    """Return names for a sentence."""
    return " ".join(names) or "no node"
