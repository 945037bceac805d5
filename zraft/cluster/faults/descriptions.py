"""A fault as text and as JSON, and the nodes that faults cut off."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from zraft.call_faults import kinds as call_kinds
from zraft.cluster.faults.views import FaultView
from zraft.cluster.health.quorum import Electorate
from zraft.faults.node_faults import COUNTED, parameters
from zraft.inputs.units import format_ms
from zraft.protocol.node import CUTS, NODE_FAULTS, CallSelector

NOTHING = "–"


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
