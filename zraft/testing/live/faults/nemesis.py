"""Faults of processes and links for a check run, and the registry of all fault kinds.

A nemesis injects one fault (`strike`) and reverts it when its time is up (`undo`). It uses only the
run's random generator, and reports only what really happened: a kill that found no victim returns
None. To add a kind, write a class with these two methods and list it in `NEMESES`.

Membership changes, leadership transfers and snapshots are nemeses too, and run concurrently with
real faults. So a refusal or a timeout is normal, and that operation is not counted.
"""

import contextlib
from collections.abc import Callable
from typing import Protocol

from zraft import clock
from zraft.advice import suggest
from zraft.cluster.faults.views import FaultView
from zraft.cluster.health.conditions import leadership
from zraft.errors import ControlError, ZraftError
from zraft.protocol.node import CALL_FAULTS, Accepted, FaultKind, TakeSnapshot
from zraft.protocol.supervisor import Action
from zraft.testing.live.faults.hardware import NodeNemesis, PowerNemesis, break_clock, break_disk
from zraft.testing.live.faults.target import (
    ASK_MS,
    GRACE_MS,
    OWNER,
    HeldFaults,
    InjectedFault,
    TargetCluster,
)

MAX_LINKS = 4
CHANGE_MS = 4_000
LASTS_MS = (500, 2_500)


class MembershipNemesis:
    """Demotes a voter for a while, or adds a node and removes it again."""

    def __init__(self) -> None:
        self._added: dict[int, str] = {}  # added nodes, by start time

    def strike(self, target: TargetCluster) -> InjectedFault | None:
        """Start one change through the log; return None if it was refused or took too long."""
        for_ms, began_ns = target.rng.randint(*LASTS_MS), clock.monotonic_ns()
        adds = target.rng.random() < 0.5
        try:
            left = [name for name in target.cluster.reload().names if name not in target.names]
            if left:  # an addition that was interrupted, or a removal that was not possible
                target.cluster.remove_node(left[0], purge=True, timeout_ms=CHANGE_MS)
                return InjectedFault(
                    "membership", left[:1], f"remove {left[0]}", began_ns, clock.now_ms()
                )
            if adds:
                added = target.cluster.add_node(wait=False, timeout_ms=CHANGE_MS)
                self._added[began_ns] = name = added.name
                what = f"add {name}, remove it after {for_ms}ms"
            else:
                name = target.rng.choice(target.names)
                target.cluster.demote(name, timeout_ms=CHANGE_MS)
                what = f"demote {name} for {for_ms}ms"
        except ZraftError:
            return None
        return InjectedFault("membership", [name], what, began_ns, clock.now_ms() + for_ms)

    def undo(self, target: TargetCluster, strike: InjectedFault) -> None:
        """Revert the change. A failure is ignored, because the cluster works either way."""
        name = self._added.pop(strike.began_ns, None)
        with contextlib.suppress(ZraftError):
            if name is not None:
                target.cluster.remove_node(name, purge=True, timeout_ms=CHANGE_MS)
            elif strike.what.startswith("demote"):
                target.cluster.promote(strike.nodes[0], wait=False, timeout_ms=CHANGE_MS)


class TransferNemesis:
    """Transfers leadership to another voter."""

    def strike(self, target: TargetCluster) -> InjectedFault | None:
        """Transfer leadership; return None if there is no leader or the transfer was aborted."""
        began_ns = clock.monotonic_ns()
        try:
            change = target.cluster.transfer_leadership(timeout_ms=CHANGE_MS)
        except ZraftError:
            return None
        what = f"leadership to {change.leader}"
        nodes = [] if change.leader is None else [change.leader]
        return InjectedFault("transfer", nodes, what, began_ns, clock.now_ms())

    def undo(self, target: TargetCluster, strike: InjectedFault) -> None:
        """Do nothing: a transfer needs no undo."""


class SnapshotNemesis:
    """Requests a snapshot from a node, half of the time from the leader."""

    def strike(self, target: TargetCluster) -> InjectedFault | None:
        """Request a snapshot; return None if the node is unreachable or has no new entries."""
        began_ns = clock.monotonic_ns()
        seen = leadership(target.cluster.statuses(timeout_ms=ASK_MS))
        leader = None if seen is None else seen.leader
        rng = target.victim_rng
        name = leader if leader is not None and rng.random() < 0.5 else rng.choice(target.names)
        try:
            reply = target.cluster.ask(name, TakeSnapshot(), timeout_ms=ASK_MS)
        except ZraftError:
            return None
        if not isinstance(reply, Accepted):
            return None
        what = f"snapshot of {name} at {reply.index}"
        return InjectedFault("snapshot", [name], what, began_ns, clock.now_ms())

    def undo(self, target: TargetCluster, strike: InjectedFault) -> None:
        """Do nothing: a snapshot needs no undo."""


class Nemesis(Protocol):
    """One kind of fault."""

    def strike(self, target: TargetCluster) -> InjectedFault | None:
        """Inject a fault and describe it; return None if there was no target."""
        ...

    def undo(self, target: TargetCluster, strike: InjectedFault) -> None:
        """Revert a fault whose time is up, and record how often it had an effect."""
        ...


class _Signal:
    """Kills or pauses a node; the supervisor undoes it after its time."""

    def __init__(self, action: Action, most_ms: int) -> None:
        self._action = action
        self._most_ms = most_ms

    def strike(self, target: TargetCluster) -> InjectedFault | None:
        """Kill or pause one node."""
        name = target.victim()
        if name is None:
            return None
        for_ms = target.rng.randint(50, self._most_ms)
        (result,) = target.cluster.act(self._action, [name], for_ms=for_ms)
        if result.failure is not None or not result.changed:
            return None
        return InjectedFault(
            kind=self._action,
            nodes=[name],
            what=f"{self._action} {name} for {for_ms}ms",
            began_ns=result.mono_ns or clock.monotonic_ns(),
            until_ms=clock.now_ms() + for_ms,
        )

    def undo(self, target: TargetCluster, strike: InjectedFault) -> None:
        """Do nothing: the supervisor restarts or resumes the node."""


Maker = Callable[[TargetCluster, int], FaultView]
"""Injects a link fault with a duration in ms, and returns it."""


class _Links(HeldFaults):
    """Breaks links between nodes, and heals them after their time; clients still reach all."""

    def __init__(self, make: Maker, most_ms: int) -> None:
        super().__init__()
        self._make = make
        self._most_ms = most_ms

    def strike(self, target: TargetCluster) -> InjectedFault | None:
        """Inject the fault on all running nodes."""
        for_ms = target.rng.randint(300, self._most_ms)
        began_ns = clock.monotonic_ns()
        fault = self._make(target, for_ms + GRACE_MS)
        self.ids[began_ns] = fault.id
        nodes = sorted({name for link in fault.links for name in link})
        sides = " | ".join(",".join(group) for group in fault.groups)
        where = sides or ",".join(f"{one}:{other}" for one, other in fault.links[:MAX_LINKS])
        more = "" if sides or len(fault.links) <= MAX_LINKS else ",…"
        return InjectedFault(
            kind=fault.kind,
            nodes=nodes,
            what=f"{fault.kind} {where}{more} for {for_ms}ms",
            began_ns=began_ns,
            until_ms=clock.now_ms() + for_ms,
            hits=0,
        )


def _minority(target: TargetCluster) -> list[str]:
    """Return a random minority of the nodes, often with the leader in it."""
    names = list(target.names)
    size = target.rng.randint(1, max(1, (len(names) - 1) // 2))
    target.rng.shuffle(names)
    leader = target.leader()
    if leader is not None and target.victim_rng.random() < 0.5:
        names.sort(key=lambda name: name != leader)  # a node that was just added is not among them
    return sorted(names[:size])


def _partition(target: TargetCluster, for_ms: int) -> FaultView:
    return target.cluster.faults.partition([_minority(target)], for_ms=for_ms, owner=OWNER)


def _one_way(target: TargetCluster, for_ms: int) -> FaultView:
    """Cut either the incoming or the outgoing links of a minority."""
    minority = _minority(target)
    rest = [name for name in target.names if name not in minority]
    pair = (minority, rest) if target.rng.random() < 0.5 else (rest, minority)
    return target.cluster.faults.one_way(*pair, for_ms=for_ms, owner=OWNER)


def _links_of(target: TargetCluster) -> list[tuple[str, str]]:
    minority = _minority(target)
    return [link for link in target.cluster.faults.all_links() if set(link) & set(minority)]


def _some_messages(kind: FaultKind, *rates: float) -> Maker:
    """Return a `Maker` for faults that affect a share of the messages on some links."""

    def make(target: TargetCluster, for_ms: int) -> FaultView:
        links, rate = _links_of(target), target.rng.choice(rates)
        delay_ms = target.rng.choice((5, 50, 200)) if kind == "delay" else 0
        return target.cluster.faults.put(
            kind,
            links,
            rate=rate,
            delay_ms=delay_ms,
            jitter_ms=delay_ms // 2,
            seed=target.rng.getrandbits(31),
            for_ms=for_ms,
            owner=OWNER,
        )

    return make


NEMESES: dict[str, Callable[[], Nemesis]] = {
    "kill": lambda: _Signal("kill", 800),
    "pause": lambda: _Signal("pause", 1_500),
    "partition": lambda: _Links(_partition, 2_500),
    "one-way": lambda: _Links(_one_way, 2_500),
    "drop": lambda: _Links(_some_messages("drop", 0.1, 0.3, 0.6), 2_500),
    "delay": lambda: _Links(_some_messages("delay", 1.0), 2_500),
    "duplicate": lambda: _Links(_some_messages("duplicate", 0.3), 2_500),
    "reorder": lambda: _Links(_some_messages("reorder", 0.3), 2_500),
    "corrupt": lambda: _Links(_some_messages("corrupt", 0.1), 2_500),
    "disk": lambda: NodeNemesis("disk", break_disk),
    "power": PowerNemesis,
    "clock": lambda: NodeNemesis("clock", break_clock),
    "membership": MembershipNemesis,
    "transfer": TransferNemesis,
    "snapshot": SnapshotNemesis,
}

OVERLAPPING = frozenset({"kill", "pause"})
"""The fault kinds that may overlap with themselves."""

PAUSE_PROGRAM = "pause-program"
PAUSE_HOLDER = "pause-holder"
CLIENT_KINDS = (*CALL_FAULTS, PAUSE_PROGRAM, PAUSE_HOLDER)
"""The faults at the client. Only `zraft run` injects them, and `all` does not include them."""


def parse_nemeses(text: str, *, has_program: bool = False) -> list[str]:
    """Return the kinds in `kill,pause`; `all` is those of `NEMESES`, and `none` is no fault at all.

    With `has_program`, `CLIENT_KINDS` are possible too, and `client` is all of them.

    Raises:
        ControlError: there is no such kind.
    """
    kinds = [kind.strip().lower() for kind in text.split(",") if kind.strip()]
    groups = {"all": [*NEMESES], "client": [*CLIENT_KINDS], "none": []}
    kinds = [kind for word in kinds for kind in groups.get(word, [word])]
    for kind in kinds:
        if kind in CLIENT_KINDS and not has_program:
            raise ControlError(
                '--nemesis: faults at the client are for "zraft run"',
                why="they test a program of yours",
                try_=suggest("run --nemesis client -- make test"),
            )
        if kind not in NEMESES and kind not in CLIENT_KINDS:
            more = [*CLIENT_KINDS, "client"] if has_program else []
            raise ControlError(
                f'--nemesis: there is no "{kind}"',
                why=f"possible values: {', '.join([*NEMESES, *more])}, all, none",
                try_="--nemesis kill,pause,partition",
            )
    return list(dict.fromkeys(kinds))
