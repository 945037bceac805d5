"""Fault injection on one node: turns fault rules, which name nodes, into link faults.

The supervisor holds the cluster's faults. It always sends each node the whole list of those that
concern it. The node adds new faults, ends missing ones, and keeps the others, so a list that is
lost or arrives twice changes nothing. A fault with a lease expires when the supervisor stops
renewing it. One without a lease stays until a supervisor ends it.

`isolate` and `heal` act on this node alone, for tests and emergencies; the supervisor does not know
about them.

A node that was started with `testing.faults = "refused"` refuses all faults.
"""

import random
from collections.abc import Callable, Iterable, Sequence
from typing import Literal

from zraft import clock
from zraft.advice import suggest
from zraft.core.model import MemberId
from zraft.errors import ControlError
from zraft.faults import crashpoints
from zraft.faults.kinds import KINDS, check
from zraft.faults.links import Cut, LinkFault, LinkFaultSet
from zraft.protocol.node import CUTS, FaultRule

REPLY_GRACE_MS = 25
"""A node that reaches a crash point this soon waits there, so that libzmq can send the reply."""


class LinkFaults:
    """Manages the injected faults on this node's peer links, and logs their start and end."""

    def __init__(
        self,
        links: LinkFaultSet,
        emit: Callable[..., None],
        *,
        me: str,
        names: dict[MemberId, str],
        allowed: Literal["allowed", "refused"] = "allowed",
        loop_ms: Callable[[int], int] = lambda host_ms: host_ms,
    ) -> None:
        """`emit` writes one event; `names` lists every member, `me` is this node's name.

        `loop_ms` converts the rules' times to the loop's clock, which a clock fault may change.
        """
        self._loop_ms = loop_ms
        self._links = links
        self._emit = emit
        self._me = me
        self._names = names
        self._allowed = allowed == "allowed"
        self._held: dict[str, tuple[FaultRule, LinkFault]] = {}

    def isolate(self, peers: Sequence[MemberId], until_ms: int | None) -> None:
        """Drop everything to and from `peers` (all if empty), until then or until healed."""
        self.check_allowed()
        fault = self._links.isolate(peers, until_ms=until_ms)
        others = [self._name(peer) for peer in peers or self._names]
        links = [(self._me, name) for name in others if name != self._me]
        fault.links = links + [(name, me) for me, name in links]
        self._emit("fault.injected", **fault.facts(self._name))

    def heal(self) -> int:
        """Remove every fault; return how many there were."""
        healed = self._links.heal()
        self._held.clear()
        for fault in healed:
            self._emit("fault.cleared", **fault.facts(self._name))
        return len(healed)

    def hold(self, faults: Sequence[FaultRule], now_ms: int) -> dict[str, int]:
        """Replace the supervisor's faults with these; return their hit counts by id.

        Raises:
            ControlError: this node refuses faults, or one of them is invalid.
        """
        if faults:
            self.check_allowed()
        made = {rule.id: rule for rule in faults if self._lasts(rule, now_ms)}
        in_force = {id(fault) for fault in self._links.faults()}
        for fault_id, (rule, fault) in [*self._held.items()]:
            if id(fault) not in in_force:
                del self._held[fault_id]  # it had already expired
            elif fault_id not in made or not made[fault_id].is_same(rule):
                del self._held[fault_id]
                self._links.heal(fault_id)
                self._emit("fault.cleared", **fault.facts(self._name))
        for rule in made.values():
            self._put(rule)
        return {fault_id: fault.hits for fault_id, (_, fault) in self._held.items()}

    def follow_clock(self) -> None:
        """Keep the real duration of each fault after the loop's clock has changed."""
        for rule, fault in self._held.values():
            fault.until_ms = self._until_ms(rule)

    def rule_of(self, fault: LinkFault) -> FaultRule | None:
        """Return the supervisor's description of a fault, or None if it is not the supervisor's."""
        held = self._held.get(fault.fault_id)
        return held[0] if held is not None and held[1] is fault else None

    def crash_at(self, point: str) -> None:
        """Arm a crash point at once; an empty name disarms it."""
        self.check_allowed()
        if point and point not in crashpoints.POINTS:
            raise ControlError(
                f'there is no crash point "{point}"', try_=suggest("fault crash-at --list")
            )
        if point:
            self._emit("fault.injected", fault="crash-at", rule=f"crash at {point}", links=[])
        replied_ms = clock.host_now_ms() + REPLY_GRACE_MS
        crashpoints.arm(point, lambda: clock.pause(max(0, replied_ms - clock.host_now_ms())))

    def _until_ms(self, rule: FaultRule) -> int | None:
        return None if rule.end_ms is None else self._loop_ms(rule.end_ms)

    def _lasts(self, rule: FaultRule, now_ms: int) -> bool:
        until_ms = self._until_ms(rule)
        return until_ms is None or until_ms > now_ms

    def _put(self, rule: FaultRule) -> None:
        until_ms = self._until_ms(rule)
        if (held := self._held.get(rule.id)) is not None:
            held[1].until_ms = until_ms
            self._held[rule.id] = (rule, held[1])
            return
        fault = self._make(rule, until_ms)
        if fault is not None:
            fault.links = [link for link in rule.links if self._me in link]
            self._held[rule.id] = (rule, self._links.add(fault))
            self._emit("fault.injected", **fault.facts(self._name))

    def _make(self, rule: FaultRule, until_ms: int | None) -> LinkFault | None:
        """Return this node's part of a fault, or None if it has none."""
        to = self._ids(to for from_, to in rule.links if from_ == self._me)
        from_ = self._ids(from_ for from_, to in rule.links if to == self._me)
        if rule.kind in CUTS:
            return Cut(rule.id, to, from_, until_ms, kind=rule.kind) if to or from_ else None
        if not to:
            return None
        check(rule)
        return KINDS[rule.kind].of(rule, to, until_ms, random.Random(f"{rule.seed}:{self._me}"))

    def _ids(self, names: Iterable[str]) -> set[MemberId]:
        wanted = {*names}  # members that joined later have names by now
        return {member for member, name in self._names.items() if name in wanted}

    def check_allowed(self) -> None:
        """Raise ControlError if this node refuses faults."""
        if not self._allowed:
            raise ControlError(
                f"{self._me} refuses faults",
                why='it was started with testing.faults = "refused"',
                try_=suggest("cluster down") + ", then " + suggest("cluster up --faults"),
            )

    def _name(self, member: MemberId) -> str:
        return self._names.get(member) or f"{member:016x}"
