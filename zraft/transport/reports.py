"""What the transport tells its owner: counters, traces of frames, events. No sockets here."""

from __future__ import annotations

from collections import Counter
from typing import Literal, NamedTuple, Protocol

from zraft.core.messages import Message
from zraft.core.model import MemberId
from zraft.events.spec import Report
from zraft.protocol.wire import KIND_NAMES, Here, PeerHeader
from zraft.transport.filter import DROP_COUNTERS

REPORT_MS = 1000
"""At most one line per second and reason about garbage, and one Rejected per second and peer."""

SENT = "sent"
RECEIVED = "received"
SENT_DROPPED = "sent_dropped"
SENT_FAULT = "sent_fault"
SENT_TOO_LARGE = "sent_too_large"
SENT_UNKNOWN = "sent_unknown_member"
REJECTED_SENT = "rejected_sent"
HEARD_SENT = "heard_sent"
LANES_MADE_ANEW = "lanes_made_anew"
COUNTERS = (
    SENT,
    RECEIVED,
    SENT_DROPPED,
    SENT_FAULT,
    SENT_TOO_LARGE,
    SENT_UNKNOWN,
    REJECTED_SENT,
    HEARD_SENT,
    LANES_MADE_ANEW,
    *DROP_COUNTERS,
)


class Frame(NamedTuple):
    """What a trace hook learns of a frame. `reason` is the counter of a drop, else empty."""

    kind: str
    peer: MemberId
    term: int
    epoch: int
    seq: int
    size_bytes: int
    reason: str = ""


def frame_of(header: PeerHeader, size: int = 0, reason: str = "") -> Frame:
    """Return what a trace hook learns of a frame that arrived."""
    kind = KIND_NAMES.get(header.kind, str(header.kind))
    return Frame(kind, header.src, header.term, header.epoch, header.seq, size, reason)


Direction = Literal["sent", "received", "dropped"]


class Trace(Protocol):
    """Writes down single frames."""

    def takes(self, direction: Direction) -> bool:
        """Return whether it wants one more; ask before you build anything for it."""
        ...

    def __call__(self, direction: Direction, message: Message | None, frame: Frame) -> None:
        """Write down a frame. One that was dropped on arrival has no message."""
        ...


class RolledBack(NamedTuple):
    """A frame of `incarnation` came although `seen` was heard before; the peer was told so."""

    peer: MemberId
    incarnation: int
    seen: int


class Strangers(Protocol):
    """Looks after members that come, go and move."""

    def on_connected(self, member: MemberId, now_ms: int) -> None:
        """Learn that there is a new connection to a member."""
        ...

    def on_here(self, here: Here, now_ms: int) -> None:
        """Learn where a member is, and who the members are; DecodeError if that can't be."""
        ...

    def on_unknown(self, member: MemberId, now_ms: int) -> None:
        """Learn that a frame of this cluster came from a member without a lane; it was dropped."""
        ...

    def on_candidate(self, member: MemberId, now_ms: int) -> None:
        """Learn that a member asks for a vote."""
        ...

    def on_told_removed(self, index: int, now_ms: int) -> None:
        """Learn from a member that this one left with the configuration committed at `index`."""
        ...


class Allowance:
    """Allows ten at once and one per second: a flapping connection must not fill the log."""

    BURST = 10

    def __init__(self, now_ms: int) -> None:
        """Start full."""
        self._left = self.BURST
        self._since_ms = now_ms

    def take(self, now_ms: int) -> bool:
        """Return whether one more is allowed now."""
        earned = (now_ms - self._since_ms) // REPORT_MS
        if earned > 0:
            self._left = min(self.BURST, self._left + earned)
            self._since_ms += earned * REPORT_MS
        if self._left == 0:
            return False
        self._left -= 1
        return True


class Garbage:
    """Frames that nobody should have sent: always counted, rarely logged.

    There may be a flood of them, so each socket and reason gets at most one line per second.
    """

    def __init__(self, report: Report) -> None:
        """Start with nothing to report."""
        self._emit = report
        self._counts: Counter[tuple[str, str]] = Counter()
        self._unreported: Counter[tuple[str, str]] = Counter()
        self._report_ms: dict[tuple[str, str], int] = {}

    def count(self, socket: str, reason: str) -> None:
        """Count one frame that `socket` dropped."""
        self._counts[socket, reason] += 1
        self._unreported[socket, reason] += 1

    def counters(self) -> dict[str, int]:
        """Return the counts since the start, as `<socket>.dropped.<reason>`."""
        return {f"{socket}.dropped.{reason}": n for (socket, reason), n in self._counts.items()}

    def next_deadline_ms(self) -> int | None:
        """Return when `on_timer` has something to report; None if there is nothing."""
        if not self._unreported:
            return None
        return min(self._report_ms.get(key, 0) for key in self._unreported)

    def on_timer(self, now_ms: int) -> None:
        """Report what came since the last report, unless that was less than a second ago."""
        if not self._unreported:
            return
        for key, count in [*self._unreported.items()]:
            if now_ms >= self._report_ms.get(key, 0):
                self._report_ms[key] = now_ms + REPORT_MS
                del self._unreported[key]
                socket, reason = key
                self._emit("peer.garbage", socket=socket, reason=reason, count=count)
