"""The transport's counters, trace hooks and rate-limited events."""

from collections import Counter
from typing import Literal, NamedTuple, Protocol

from zraft.core.messages import Message
from zraft.core.model import MemberId
from zraft.core.records import new_record
from zraft.events.spec import EventReporter
from zraft.protocol.wire import KIND_NAMES, Here, PeerHeader
from zraft.transport.filter import DROP_COUNTERS

REPORT_MS = 1000
"""The rate limit: one line per reason about invalid frames, and one Rejected per peer."""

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


class FrameInfo(NamedTuple):
    """A frame's metadata, for trace hooks. `reason` is the counter of a drop, else empty."""

    kind: str
    peer: MemberId
    term: int
    epoch: int
    seq: int
    size_bytes: int
    reason: str = ""


def frame_of(header: PeerHeader, size: int = 0, reason: str = "") -> FrameInfo:
    """Return the metadata of a received frame."""
    kind = KIND_NAMES.get(header.kind) or str(header.kind)
    fields = kind, header.src, header.term, header.epoch, header.seq, size, reason
    return new_record(FrameInfo, fields)


Direction = Literal["sent", "received", "dropped"]


class FrameTracer(Protocol):
    """A hook that traces single frames."""

    def takes(self, direction: Direction, message: object = None) -> bool:
        """Return whether a frame would be traced; call this before building the arguments."""
        ...

    def __call__(self, direction: Direction, message: Message | None, frame: FrameInfo) -> None:
        """Trace a frame. One that was dropped on arrival has no message."""
        ...


class PeerObserver(Protocol):
    """Callbacks through which the transport reports peer discovery and membership events."""

    def on_connected(self, member: MemberId, now_ms: int) -> None:
        """Handle a new connection to a member."""
        ...

    def on_here(self, here: Here, now_ms: int) -> None:
        """Handle a member's address and member list; DecodeError if they are invalid."""
        ...

    def on_unknown(self, member: MemberId, now_ms: int) -> None:
        """Handle a dropped frame from an unknown peer of this cluster."""
        ...

    def on_candidate(self, member: MemberId, now_ms: int) -> None:
        """Handle a vote request from a member."""
        ...

    def on_told_removed(self, index: int, now_ms: int) -> None:
        """Handle a peer's report that the configuration at `index` removed this member."""
        ...


class TokenBucket:
    """A token bucket (burst 10, one per second) that limits log lines of a flapping connection."""

    BURST = 10

    def __init__(self, now_ms: int) -> None:
        """Start with a full bucket."""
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


class InvalidFrameCounter:
    """Counters of invalid frames, with rate-limited logging.

    There may be a flood of them, so each socket and reason gets at most one line per second.
    """

    def __init__(self, report: EventReporter) -> None:
        self._emit = report
        self._counts: Counter[tuple[str, str]] = Counter()
        self._unreported: Counter[tuple[str, str]] = Counter()
        self._report_ms: dict[tuple[str, str], int] = {}

    def count(self, socket: str, reason: str) -> None:
        """Count one frame that `socket` dropped."""
        self._counts[socket, reason] += 1
        self._unreported[socket, reason] += 1

    def count_quietly(self, socket: str, reason: str) -> None:
        """Count a frame without a warning, because nothing was wrong with it."""
        self._counts[socket, reason] += 1

    def counters(self) -> dict[str, int]:
        """Return the counts since the start, as `<socket>.dropped.<reason>`."""
        return {f"{socket}.dropped.{reason}": n for (socket, reason), n in self._counts.items()}

    def next_deadline_ms(self) -> int | None:
        """Return when `on_timer` has something to report; None if there is nothing."""
        if not self._unreported:
            return None
        return min(self._report_ms.get(key, 0) for key in self._unreported)

    def on_timer(self, now_ms: int) -> None:
        """Log the new counts, at most once a second for each socket and reason."""
        if not self._unreported:
            return
        for key, count in [*self._unreported.items()]:
            if now_ms >= self._report_ms.get(key, 0):
                self._report_ms[key] = now_ms + REPORT_MS
                del self._unreported[key]
                socket, reason = key
                self._emit("peer.garbage", socket=socket, reason=reason, count=count)
