"""Fault rules for the links between this node and its peers.

This module has no sockets, no clock and no randomness of its own. The caller passes a frame, its
peer and the time; a rule returns which copies are delivered, and when. The transport applies rules
at both ends: outgoing before a frame reaches a socket (nothing is queued), and incoming after the
header was accepted (frames in flight are lost too). So a fault set on one node works in both
directions, and an asymmetric fault is one rule on one side.

A healthy node pays one test of `active` per frame and never calls anything here.
"""

import heapq
from collections.abc import Callable, Collection, Sequence
from typing import NamedTuple

from zraft.core.model import MemberId


class Delivery(NamedTuple):
    """One copy of a frame, and its delivery time; a time that has passed means now."""

    deliver_at_ms: int
    frame: bytes


class LinkFault:
    """Base class of fault rules. Empty `peers` means all; `until_ms` None means until healed.

    Renewing a fault's lease moves `until_ms`. `hits` counts the frames that the rule dropped or
    changed. By default, frames pass in both directions. `links` is for the log: pairs of names,
    from and to.
    """

    kind = "fault"

    def __init__(
        self, fault_id: str, peers: Collection[MemberId], until_ms: int | None = None
    ) -> None:
        """Create a rule; `LinkFaultSet.add` activates it."""
        self.fault_id = fault_id
        self.peers = frozenset(peers)
        self.until_ms = until_ms
        self.links: Sequence[tuple[str, str]] = ()
        self.hits = 0

    def concerns(self, peer: MemberId) -> bool:
        """Return whether the rule applies to frames to or from `peer`."""
        return not self.peers or peer in self.peers

    def rule(self, label: Callable[[MemberId], str]) -> str:
        """Describe the rule: its kind and the names of the affected members."""
        return f"{self.kind} {', '.join(sorted(map(label, self.peers))) or 'all'}"

    def facts(self, label: Callable[[MemberId], str]) -> dict[str, object]:
        """Return the fields of the events `fault.injected` and `fault.cleared`."""
        return {"fault": self.fault_id, "rule": self.rule(label), "links": self.links}

    def cuts(self, peer: MemberId, *, outgoing: bool) -> bool:
        """Return whether the link to (or from) `peer` is blocked completely."""
        del peer, outgoing
        return False

    def outgoing(self, dst: MemberId, kind: int, delivery: Delivery) -> list[Delivery]:
        """Return the deliveries that replace an outgoing one to `dst`."""
        del dst, kind
        return [delivery]

    def incoming(self, src: MemberId, kind: int, delivery: Delivery) -> list[Delivery]:
        """Return the deliveries that replace an incoming one from `src`."""
        del src, kind
        return [delivery]


class Cut(LinkFault):
    """A fault that drops everything to the members `to` and from the members `from_`."""

    def __init__(
        self,
        fault_id: str,
        to: Collection[MemberId],
        from_: Collection[MemberId],
        until_ms: int | None = None,
        *,
        kind: str = "partition",
    ) -> None:
        """`kind` is the name shown to users."""
        super().__init__(fault_id, {*to, *from_}, until_ms)
        self.kind = kind
        self.to = frozenset(to)
        self.from_ = frozenset(from_)

    def cuts(self, peer: MemberId, *, outgoing: bool) -> bool:
        """Return whether the link to (or from) `peer` is blocked completely."""
        return peer in (self.to if outgoing else self.from_)

    def outgoing(self, dst: MemberId, kind: int, delivery: Delivery) -> list[Delivery]:
        """Drop frames to the affected members."""
        return self._drop(delivery, cut=self.cuts(dst, outgoing=True))

    def incoming(self, src: MemberId, kind: int, delivery: Delivery) -> list[Delivery]:
        """Drop frames from the affected members."""
        return self._drop(delivery, cut=self.cuts(src, outgoing=False))

    def _drop(self, delivery: Delivery, *, cut: bool) -> list[Delivery]:
        if not cut:
            return [delivery]
        self.hits += 1
        return []


class IsolateFault(Cut):
    """A fault that drops everything to and from `peers`; empty means all peers."""

    def __init__(
        self, fault_id: str, peers: Collection[MemberId], until_ms: int | None = None
    ) -> None:
        super().__init__(fault_id, peers, peers, until_ms, kind="isolate")

    def cuts(self, peer: MemberId, *, outgoing: bool) -> bool:
        """Return whether the link to (or from) `peer` is blocked completely."""
        return self.concerns(peer)


class LinkFaultSet:
    """The active fault rules of one node, applied in the order in which they were added.

    `active` is False exactly when no rule is in force; test it before anything else.
    """

    def __init__(self) -> None:
        """Start without faults."""
        self.active = False
        self._faults: list[LinkFault] = []
        self._last_id = 0

    def isolate(
        self, peers: Collection[MemberId] = (), *, until_ms: int | None = None
    ) -> LinkFault:
        """Drop everything to and from `peers` (empty: all peers) until `until_ms`."""
        self._last_id += 1
        return self.add(IsolateFault(f"own{self._last_id}", peers, until_ms))

    def add(self, fault: LinkFault) -> LinkFault:
        """Activate a rule."""
        self._faults.append(fault)
        self.active = True
        return fault

    def heal(self, fault_id: str | None = None) -> list[LinkFault]:
        """End one fault, or all of them; return those that ended."""
        return self._end([f for f in self._faults if fault_id in {None, f.fault_id}])

    def expire(self, now_ms: int) -> list[LinkFault]:
        """End the faults that have expired; return them."""
        if not self.active:
            return []
        return self._end(
            [f for f in self._faults if f.until_ms is not None and f.until_ms <= now_ms]
        )

    def next_deadline_ms(self) -> int | None:
        """Return when `expire` has something to do next; None for never."""
        return min((f.until_ms for f in self._faults if f.until_ms is not None), default=None)

    def faults(self) -> list[LinkFault]:
        """Return the rules in force."""
        return list(self._faults)

    def cut(self, peer: MemberId, *, outgoing: bool) -> bool:
        """Return whether the link to (or from) `peer` is blocked, and count a hit if so.

        This is for traffic outside the lanes: forwarded requests and their replies, which a
        partition must block too.
        """
        for fault in self._faults:
            if fault.cuts(peer, outgoing=outgoing):
                fault.hits += 1
                return True
        return False

    def outgoing(self, dst: MemberId, kind: int, frame: bytes, now_ms: int) -> list[Delivery]:
        """Apply the rules to an outgoing frame; an empty list means that it was dropped."""
        deliveries = [Delivery(now_ms, frame)]
        for fault in self._faults:
            deliveries = [
                kept for delivery in deliveries for kept in fault.outgoing(dst, kind, delivery)
            ]
        return deliveries

    def incoming(self, src: MemberId, kind: int, frame: bytes, now_ms: int) -> list[Delivery]:
        """Apply the rules to an incoming frame; an empty list means that it was dropped."""
        deliveries = [Delivery(now_ms, frame)]
        for fault in self._faults:
            deliveries = [
                kept for delivery in deliveries for kept in fault.incoming(src, kind, delivery)
            ]
        return deliveries

    def _end(self, ended: list[LinkFault]) -> list[LinkFault]:
        self._faults = [fault for fault in self._faults if fault not in ended]
        self.active = bool(self._faults)
        return ended


class DelayedFrames:
    """A queue of delayed frames, ordered by delivery time."""

    def __init__(self) -> None:
        self._heap: list[tuple[int, int, MemberId, bytes]] = []
        self._added = 0

    def __bool__(self) -> bool:
        """Return whether anything is held."""
        return bool(self._heap)

    def add(self, at_ms: int, peer: MemberId, frame: bytes) -> None:
        """Hold a frame until `at_ms`."""
        self._added += 1
        heapq.heappush(self._heap, (at_ms, self._added, peer, frame))

    def next_deadline_ms(self) -> int | None:
        """Return when the first of them is due; None when nothing is held."""
        return self._heap[0][0] if self._heap else None

    def due(self, now_ms: int) -> list[tuple[MemberId, bytes]]:
        """Remove and return the frames that are due, in order."""
        found: list[tuple[MemberId, bytes]] = []
        while self._heap and self._heap[0][0] <= now_ms:
            _, _, peer, frame = heapq.heappop(self._heap)
            found.append((peer, frame))
        return found
