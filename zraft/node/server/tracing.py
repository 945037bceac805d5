"""The trace of the peers' messages and of entries, and which of them a timer repeats.

It is on the hot path. So the sockets first ask whether a line would be written, and nothing is
built for one that would not.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial

from zraft.core.log import RaftLog
from zraft.core.messages import (
    AppendEntries,
    AppendEntriesResponse,
    LatencyProbe,
    Message,
    ReadIndex,
    ReadIndexResponse,
    RequestVote,
    RequestVoteResponse,
    Watermarks,
    facts,
)
from zraft.core.model import EntryType, MemberId
from zraft.core.notices import CommitAdvanced, EntriesAppended, Notice
from zraft.events.writer import Telemetry
from zraft.machine.kv.commands import RENEW
from zraft.machine.kv.leases import NEVER_MS, LeaseStore
from zraft.protocol.entries import decode_entry
from zraft.transport.reports import Direction, FrameInfo

EVENTS: Mapping[Direction, str] = {
    "sent": "rpc.sent",
    "received": "rpc.received",
    "dropped": "rpc.dropped",
}
_UNTRACED = frozenset({Watermarks, LatencyProbe})
_ROUTINE = frozenset({AppendEntries, ReadIndex, ReadIndexResponse})
_MAX_UPKEEP_ENTRIES = 4  # at once; more are a load, or a follower that catches up
_MAX_UPKEEP_BYTES = 4096


class EntryTrace:
    """Traces the core's facts. While leases exist, their ticks and renewals are only *upkeep*."""

    def __init__(self, telemetry: Telemetry, machine: object) -> None:
        self.log: RaftLog | None = None
        """Set it once the log is loaded."""
        self._telemetry = telemetry
        self._leases = machine if isinstance(machine, LeaseStore) else None
        self._seen_index = self._news_index = 0

    def is_upkeep(self, payloads: Sequence[bytes]) -> bool:
        """Return whether these entries only keep leases going."""
        leases = self._leases
        if leases is None or len(payloads) > _MAX_UPKEEP_ENTRIES:
            return False
        return leases.next_expiry_ms() != NEVER_MS and all(map(_is_tick_or_renewal, payloads))

    def news_index(self) -> int:
        """Return the index after which the log has only upkeep."""
        log, seen = self.log, self._seen_index
        if log is not None and log.last_index != seen:
            is_few = log.released_index <= seen < log.last_index <= seen + _MAX_UPKEEP_ENTRIES
            if not is_few or not self.is_upkeep(log.payloads_after(seen)):
                self._news_index = log.last_index
            self._seen_index = log.last_index
        return self._news_index

    def notice(self, fact: Notice) -> None:
        """Write a fact of the core."""
        telemetry = self._telemetry
        if telemetry.is_muted or not telemetry.tracing or _first_index(fact) <= self.news_index():
            telemetry.notice(fact)
        elif telemetry.takes(fact.event):
            telemetry.repeat(fact.event, "upkeep", fact.event, partial(telemetry.fields_of, fact))


def _first_index(fact: Notice) -> int:
    """Return the first entry that a fact has appended or committed; 0 for any other fact."""
    if type(fact) is EntriesAppended:
        return fact.first_index
    return fact.old + 1 if type(fact) is CommitAdvanced else 0


def _is_tick_or_renewal(payload: bytes) -> bool:
    if len(payload) > _MAX_UPKEEP_BYTES:
        return False
    entry = decode_entry(payload)
    if entry.type != EntryType.COMMAND or entry.session:
        return entry.type == EntryType.BARRIER
    head_bytes = 3 if entry.body.startswith(b"\xdc") else 1  # of an array, which 15 leases widen
    return entry.body.startswith(bytes((RENEW,)), head_bytes)


class PeerTrace:
    """The `trace` hook of `PeerSockets`."""

    def __init__(
        self,
        telemetry: Telemetry,
        name_of: Callable[[MemberId], str],
        entries: EntryTrace,
        reads: Callable[[], int],
    ) -> None:
        """`reads` returns how many reads of clients were traced."""
        self._telemetry = telemetry
        self._name_of = name_of
        self._entries = entries
        self._reads = reads

    def takes(self, direction: Direction, message: object = None) -> bool:
        """Return whether a line about a frame would be written now. A drop has no `message`."""
        if self._telemetry.is_muted:  # as under any heavy load: this only counts the frame
            return self._telemetry.takes(EVENTS[direction])
        is_routine = (
            message.success if type(message) is AppendEntriesResponse else type(message) in _ROUTINE
        )
        return self._telemetry.takes(EVENTS[direction], is_routine=is_routine)

    def __call__(self, direction: Direction, message: Message | None, frame: FrameInfo) -> None:
        """Write one line about one frame, unless it only carries watermarks or delays."""
        if type(message) in _UNTRACED:
            return
        is_dropped = direction == "dropped"
        describe = partial(self._fields, message, frame, is_dropped=is_dropped)
        if (says := self._says(message, is_dropped=is_dropped)) is not None:
            has_entries = type(message) is AppendEntries and bool(message.entries.terms)
            subject = direction, frame.peer, frame.kind, frame.reason, has_entries
            self._telemetry.repeat(subject, (frame.term, says), EVENTS[direction], describe)
        elif is_dropped:
            self._telemetry.trace("rpc.dropped", **describe())
        elif direction == "sent":
            self._telemetry.trace("rpc.sent", **describe())
        else:
            self._telemetry.trace("rpc.received", **describe())

    def _says(self, message: Message | None, *, is_dropped: bool) -> object:
        """Return what a repetition of this message has in common with it; None if it is news."""
        if type(message) is AppendEntries:
            payloads, news = message.entries.payloads, self._entries.news_index()
            if payloads and not self._entries.is_upkeep(payloads):
                return (message.prev_log_index, len(payloads)) if is_dropped else None
            return min(message.prev_log_index, news), min(message.leader_commit, news)
        if type(message) is AppendEntriesResponse and message.success:
            return min(message.match_index, self._entries.news_index())
        if isinstance(message, RequestVote | RequestVoteResponse):
            return message if message.pre_vote else None
        if isinstance(message, ReadIndex | ReadIndexResponse):
            return self._reads()  # a watch asks by a timer; a client's read gets its lines
        return () if is_dropped else None

    def _fields(
        self, message: Message | None, frame: FrameInfo, *, is_dropped: bool = False
    ) -> dict[str, object]:
        return {
            **({"reason": frame.reason} if is_dropped else {"bytes": frame.size_bytes}),
            "peer": self._name_of(frame.peer),
            "epoch": frame.epoch,
            "frame_seq": frame.seq,
            **(facts(message) if message else {"kind": frame.kind, "message_term": frame.term}),
        }
