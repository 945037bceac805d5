"""Faults that drop, delay, duplicate, reorder or corrupt a fraction of the frames on a link.

These rules act only at the sender: applied at both ends, 30 % would become 51 %. Partitions
(`zraft.faults.links`) act at both. Each rule has its own random generator and calls only
`random()`, so the same seed affects the same frames.

Corruption is always detectable by the receiver. A bit flip that decodes to a different vote would
be a Byzantine fault, which Raft does not tolerate and which tcp checksums and Unix sockets rule
out. So a corrupted frame that would still decode is truncated instead.

To add a kind, add a class here, in `KINDS`, and its name to `zraft.protocol.node.FaultKind`: the
node, the supervisor, `Cluster.faults` and the command line take it from there.
"""

from collections.abc import Collection, Mapping
from typing import ClassVar, Final, Self

from zraft.core.model import MemberId, Random
from zraft.errors import ControlError, DecodeError, VersionError
from zraft.faults.links import Delivery, LinkFault
from zraft.protocol.node import FaultKind, FaultRule, FaultSpec
lazy from zraft.protocol.wire import KIND_HEARD, decode_header, decode_message

# The numbers of `zraft.protocol.wire`, which the supervisor does not import.
MESSAGE_KINDS: Final = {
    "append": 3,
    "append-reply": 4,
    "vote": 1,
    "vote-reply": 2,
    "snapshot": 5,
    "snapshot-reply": 6,
}
"""Names of the message kinds that a rule may be limited to. Heartbeats are appends, pre-votes are
votes, and a snapshot is sent as many chunks, each a message."""

REORDER_MS: Final = 20  # the longest delay of a reordered frame
MAX_DELAY_MS: Final = 600_000
_MAX_FLIPS: Final = 8


class ProbabilisticFault(LinkFault):
    """Base class of faults that affect frames of `kinds` to members `to` with probability `rate`.

    The class variables hold the CLI's texts for the kind.
    """

    summary: ClassVar[str]  # help: "Drop a share of the messages on some links."
    example: ClassVar[str]  # help: what follows --link
    happens: ClassVar[str]  # "30% of the messages on n1:n2 are lost"
    means: ClassVar[str]  # what to expect of the cluster
    counted: ClassVar[str] = "dropped"  # "12 dropped"
    as_if_lost: ClassVar[bool] = False  # the effect is that of loss, for heartbeats too
    options: ClassVar[tuple[str, ...]] = ()  # the fields of a `FaultSpec` that only this kind has

    def __init__(
        self,
        fault_id: str,
        to: Collection[MemberId],
        until_ms: int | None = None,
        *,
        rate: float,
        random: Random,
        kinds: Collection[int] = (),
    ) -> None:
        """Empty `kinds` means every kind. An empty `to` matches no member."""
        super().__init__(fault_id, to, until_ms)
        assert 0 < rate <= 1
        self._rate = rate
        self._random = random
        self._kinds = frozenset(kinds)

    @classmethod
    def of(
        cls, rule: FaultRule, to: Collection[MemberId], until_ms: int | None, random: Random
    ) -> Self:
        """Build this node's part of a cluster-wide fault, for frames to the members `to`."""
        options = {name: getattr(rule, name) for name in cls.options}
        kinds = [MESSAGE_KINDS[name] for name in rule.messages]
        return cls(rule.id, to, until_ms, rate=rule.rate, random=random, kinds=kinds, **options)

    def concerns(self, peer: MemberId) -> bool:
        """Return whether the rule applies to frames to `peer`."""
        return peer in self.peers

    def outgoing(self, dst: MemberId, kind: int, delivery: Delivery) -> list[Delivery]:
        """Apply `change` to a matching frame, with probability `rate`."""
        if not self.concerns(dst) or (self._kinds and kind not in self._kinds):
            return [delivery]
        if self._random.random() >= self._rate:
            return [delivery]
        self.hits += 1
        return self.change(delivery, self._random)

    def change(self, delivery: Delivery, random: Random) -> list[Delivery]:
        """Return the deliveries that replace an affected one."""
        raise AssertionError(f"{type(self).__name__} changes nothing")


class Drop(ProbabilisticFault):
    """A fault that drops frames."""

    kind = "drop"
    summary = "Drop a share of the messages on some links."
    example = "n5:followers --rate 30% --rpc append --kind reply"
    happens = "are lost"
    means = "Raft repeats what was not answered: slower, but still correct"
    as_if_lost = True

    def change(self, delivery: Delivery, random: Random) -> list[Delivery]:
        """Drop the frame."""
        del delivery, random
        return []


class Duplicate(ProbabilisticFault):
    """A fault that sends frames twice."""

    kind = "duplicate"
    summary = "Deliver a share of the messages twice."
    example = "'*' --rate 5%"
    happens = "arrive twice"
    means = "a message that arrives twice has no further effect"
    counted = "doubled"

    def change(self, delivery: Delivery, random: Random) -> list[Delivery]:
        """Duplicate the frame."""
        del random
        return [delivery, delivery]


class Reorder(ProbabilisticFault):
    """A fault that delays frames briefly, so that later ones overtake them."""

    kind = "reorder"
    summary = "Hold back a share of the messages, so that later ones overtake them."
    example = "'*' --rate 20%"
    happens = "arrive after later ones"
    means = "nodes recognise and ignore outdated messages"
    counted = "held back"

    def change(self, delivery: Delivery, random: Random) -> list[Delivery]:
        """Delay the frame by 1 to `REORDER_MS`."""
        held_ms = 1 + int(random.random() * REORDER_MS)
        return [delivery._replace(deliver_at_ms=delivery.deliver_at_ms + held_ms)]


class Delay(ProbabilisticFault):
    """A fault that delays frames by `delay_ms` ± `jitter_ms`, never by less than 0."""

    kind = "delay"
    counted = "delayed"
    options = ("delay_ms", "jitter_ms", "normal")

    def __init__(
        self,
        fault_id: str,
        to: Collection[MemberId],
        until_ms: int | None = None,
        *,
        rate: float,
        random: Random,
        kinds: Collection[int] = (),
        delay_ms: int,
        jitter_ms: int = 0,
        normal: bool = False,
    ) -> None:
        """With `normal`, `jitter_ms` is a standard deviation, not a bound."""
        super().__init__(fault_id, to, until_ms, rate=rate, random=random, kinds=kinds)
        self._delay_ms = delay_ms
        self._jitter_ms = jitter_ms
        self._normal = normal

    def change(self, delivery: Delivery, random: Random) -> list[Delivery]:
        """Delay the frame."""
        held_ms = self._delay_ms
        if self._jitter_ms:
            if self._normal:  # the sum of twelve uniform draws is close to normal
                off = sum(random.random() for _ in range(12)) - 6
            else:
                off = 2 * random.random() - 1
            held_ms = max(0, round(held_ms + off * self._jitter_ms))
        return [delivery._replace(deliver_at_ms=delivery.deliver_at_ms + held_ms)]


class Corrupt(ProbabilisticFault):
    """A fault that flips, truncates or appends bytes, always detectably."""

    kind = "corrupt"
    summary = "Damage a share of the messages. Receivers detect, drop and count them."
    example = "'*' --rate 5%"
    happens = "arrive damaged"
    means = "receivers drop and count them (peer.dropped_… in cluster status --json)"
    counted = "damaged"
    as_if_lost = True

    def change(self, delivery: Delivery, random: Random) -> list[Delivery]:
        """Corrupt the frame."""
        return [delivery._replace(frame=damage(delivery.frame, random))]


KINDS: Final[Mapping[FaultKind, type[ProbabilisticFault]]] = {
    "drop": Drop,
    "delay": Delay,
    "duplicate": Duplicate,
    "reorder": Reorder,
    "corrupt": Corrupt,
}


def check(fault: FaultSpec) -> None:
    """Validate a fault.

    Raises:
        ControlError: its messages, rate or delay are impossible (exit 2).
    """
    unknown = [name for name in fault.messages if name not in MESSAGE_KINDS]
    if unknown:
        raise ControlError(
            f"there is no message {', '.join(unknown)}",
            why=f"the messages are {', '.join(MESSAGE_KINDS)}",
        )
    if not 0 < fault.rate <= 1:
        raise ControlError(f"a rate of {fault.rate} is impossible", why="it is above 0, up to 1")
    if not 0 <= fault.delay_ms <= MAX_DELAY_MS or not 0 <= fault.jitter_ms <= MAX_DELAY_MS:
        raise ControlError(
            f"a delay of {fault.delay_ms} ± {fault.jitter_ms} ms is impossible",
            why=f"each is from 0 to {MAX_DELAY_MS} ms",
        )


def damage(frame: bytes, random: Random) -> bytes:
    """Return a corrupted copy of a frame that no receiver will accept."""
    draw = random.random()
    broken = bytearray(frame)
    if draw < 0.2:
        del broken[int(random.random() * len(broken)) :]
    elif draw < 0.4:
        broken += bytes(int(random.random() * 256) for _ in range(1 + int(random.random() * 8)))
    else:
        for _ in range(1 + int(random.random() * _MAX_FLIPS)):
            position = int(random.random() * len(broken))
            broken[position] ^= 1 << int(random.random() * 8)
    damaged = bytes(broken)
    return frame[:-1] if could_be_read(damaged, frame) else damaged


def could_be_read(damaged: bytes, frame: bytes) -> bool:
    """Return whether a receiver might accept a corrupted frame as valid."""
    try:
        header, fields = decode_header(damaged)
        original, _ = decode_header(frame)
    except DecodeError, VersionError:
        return False
    same = (header.cluster, header.src, header.dst, header.lane)
    if same != (original.cluster, original.src, original.dst, original.lane):
        return False  # the filter refuses it
    if header != original or header.kind == KIND_HEARD:
        return True
    try:
        decode_message(header, fields)
    except DecodeError:
        return False
    return True
