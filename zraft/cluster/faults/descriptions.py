"""A fault as text and as JSON, and the nodes that faults cut off."""

from collections.abc import Iterable, Sequence

from zraft.cluster.faults.views import FaultView
from zraft.cluster.health.quorum import Electorate
from zraft.cluster.health.status import FaultSummary
from zraft.faults.calls import kinds as call_kinds
from zraft.faults.node_faults import COUNTED, parameters
from zraft.inputs.units import format_ms
from zraft.protocol.node import CUTS
lazy from zraft.faults.kinds import KINDS

NOTHING = "–"


def summary_of(fault: FaultView) -> FaultSummary:
    """Return a fault as commands report it."""
    shown = FaultSummary(
        id=fault.id,
        kind=fault.kind,
        links=[f"{one}:{other}" for one, other in fault.links],
        by=fault.by,
        age_s=round(fault.age_ms / 1000, 1),
        expires_s=None if fault.left_ms is None else round(fault.left_ms / 1000, 1),
        hits=fault.hits,
        where=where(fault),
        params=params(fault),
    )
    if len(shown.links) == 1:
        shown.link = shown.links[0]
    if (calls := fault.calls) is not None:
        key = calls.key.decode(errors="backslashreplace") or None
        shown.key, shown.prefix = (None, key) if calls.prefix else (key, None)
        shown.call, shown.lease = calls.call or None, calls.lease or None
        shown.nth = calls.nth if calls.seed is None else None
        shown.times, shown.seed, shown.delay_ms = calls.times, calls.seed, fault.delay_ms
    elif fault.nodes:
        shown.nodes, shown.seed = fault.nodes, fault.seed
        if fault.on:
            shown.on, shown.rate = fault.on, fault.rate
    elif fault.kind == "partition":
        shown.groups = fault.groups
    elif fault.kind == "isolate":
        shown.nodes = [name for group in fault.groups for name in group]
    elif fault.kind not in CUTS:
        shown.rate, shown.messages, shown.seed = fault.rate, fault.messages, fault.seed
    if fault.kind in {"delay", "disk-slow"}:
        shown.delay_ms, shown.jitter_ms = fault.delay_ms, fault.jitter_ms
    if fault.kind == "delay":
        shown.dist = "normal" if fault.normal else "uniform"
    if fault.kind == "clock":
        shown.clock_rate, shown.jump_ms, shown.only = fault.clock_rate, fault.jump_ms, fault.only
    return shown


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
    counted = COUNTED | call_kinds.COUNTED | {name: made.counted for name, made in KINDS.items()}
    return next((word for name, word in counted.items() if name == kind), "dropped")


def one_line(fault: FaultSummary) -> str:
    """Return the line of `cluster status` about a fault: `f3 delay n5:n2 200±50ms (18s left)`."""
    left_s = fault.expires_s
    until = "until healed" if left_s is None else f"{format_ms(left_s * 1000)} left"
    numbers = "" if fault.params == NOTHING else f" {fault.params}"
    done = f"{fault.hits} {_counted(fault.kind)}"
    return f"{fault.id} {fault.kind} {fault.where}{numbers} ({until}, {done})"


def sides(names: Sequence[str], faults: Iterable[FaultSummary]) -> list[list[str]]:
    """Return the connected components of the links that work both ways, largest first."""
    cut = {tuple(link.split(":")) for fault in faults if fault.kind in CUTS for link in fault.links}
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
    names: Sequence[str], faults: Iterable[FaultSummary], electorate: Electorate | None = None
) -> list[str]:
    """Return the nodes on sides that have no quorum, empty when nothing is cut."""
    found = sides(names, faults)
    if len(found) == 1:
        return []
    electorate = electorate or Electorate(names)
    weak = {name for side in found if not electorate.is_quorum(side) for name in side}
    return [name for name in names if name in weak]
