"""Conversion of log lines to the dashboard's events.

The dashboard needs each node's state at each moment, and every significant message. Heartbeats are
most of a trace and only show that a node had contact with its leader, so consecutive ones are
reduced to the last, ten times a second. That event is built from the follower's response, because
only that has the new election timeout. Where an idle node wrote one line for many heartbeats, they
are spread evenly over that time.
"""

from collections.abc import Iterable
from typing import Any

from zraft.cluster.logs.heartbeats import HeartbeatClassifier
from zraft.cluster.logs.merge import Line
from zraft.events.repeats import TRACE_EVERY_NS

Event = dict[str, Any]

FOLD_NS = 100_000_000
STATE_FIELDS = ("role", "term", "own_term", "leader", "commit", "applied", "last")
UNUSED = frozenset(
    "ts msg level cluster pid inc seq mono_ns v bytes skipped config_digest endpoint".split()
)
OMITTED_EVENTS = (
    "storage.",
    "gc.",
    "loop.",
    "timer.",
    "helper.",
    "stderr",
    "peer.connected",
    "peer.disconnected",
    "peer.reconnected",
    "peer.probed",
    "peer.garbage",
    "peer.silent",
    "peer.back",
    "quorum.",
)
"""Prefixes of events that the dashboard omits, because they are not about Raft."""


class Feed:
    """A converter from merged log lines to events, timed in milliseconds since `began_ns`."""

    def __init__(self, began_ns: int) -> None:
        """Lines from before `began_ns` (CLOCK_MONOTONIC) are skipped."""
        self._began_ns = began_ns
        self._last_ms = 0.0
        self._beats = HeartbeatClassifier()
        self._last_beats: dict[str, Event] = {}
        self._folded_ns = began_ns - FOLD_NS
        self._answered_ms: dict[str, float] = {}
        self._states: dict[str, tuple[object, ...]] = {}
        self._exits_ns: dict[object, int] = {}

    def tell(self, lines: Iterable[Line]) -> list[Event]:
        """Return the events of the next lines, in their order."""
        events: list[Event] = []
        for line in lines:
            kind = str(line.fields.get("event"))
            if line.old or line.mono_ns < self._began_ns or kind.startswith(OMITTED_EVENTS):
                continue
            if kind == "process.exited":
                self._exits_ns[line.fields.get("name")] = line.mono_ns
            elif line.mono_ns < self._exits_ns.get(line.node, 0):
                continue  # a last line that was held back would bring its node back to life
            if _is_response(line):
                events += self._skipped(line)
            state = tuple(line.fields.get(name) for name in STATE_FIELDS)
            same = self._states.get(line.node) == state
            if self._beats.is_one(line) and same:
                self._note_heartbeat(line)
                if line.mono_ns - self._folded_ns >= FOLD_NS:
                    self._folded_ns = line.mono_ns
                    events += self._fold()
                continue
            self._states[line.node] = state
            events += self._fold()
            events.append({"t": self._time(line)} | _used(line.fields))
        return events

    def _note_heartbeat(self, line: Line) -> None:
        if _is_response(line):
            self._last_beats.pop(line.node, None)  # the order is that of the last ones
            self._last_beats[line.node] = _beat(line, self._time(line))

    def _skipped(self, line: Line) -> list[Event]:
        """Return the heartbeats that a follower answered before this one, and did not write."""
        now_ms = (line.mono_ns - self._began_ns) / 1e6
        since_ms = max(self._answered_ms.get(line.node, 0.0), now_ms - TRACE_EVERY_NS / 1e6)
        self._answered_ms[line.node] = now_ms
        count = min(line.fields.get("skipped", 0), int((now_ms - since_ms) * 1e6 / FOLD_NS))
        step_ms = (now_ms - since_ms) / (count + 1)
        beats = [_beat(line, round(since_ms + step_ms * n, 3)) for n in range(1, count + 1)]
        return self._fold() + beats if beats else []

    def _fold(self) -> list[Event]:
        beats = [*self._last_beats.values()]
        self._last_beats.clear()
        return beats

    def _time(self, line: Line) -> float:
        """Return the line's time, which never goes back: a receive may be older than its send."""
        self._last_ms = max(self._last_ms, round((line.mono_ns - self._began_ns) / 1e6, 3))
        return self._last_ms


class Carryover:
    """What is still in force of the events before a recording: faults, and each node's state."""

    EVENTS = (
        *("fault.injected", "fault.cleared", "supervisor.member_removed"),
        *("process.spawned", "process.exited", "process.paused", "process.resumed"),
    )

    def __init__(self) -> None:
        self._events: dict[tuple[str, object], Event] = {}

    def add(self, event: Event) -> None:
        """Take the next event or the fields of the next line."""
        if "role" in event:
            key = "state", event.get("node")
            event = state_in(event)
        elif event.get("event") in self.EVENTS:
            key = "fault" if "fault" in event else "process", event.get("fault", event.get("name"))
        else:
            return
        self._events.pop(key, None)  # the order is that of the last ones
        if event["event"] not in {"fault.cleared", "process.spawned", "process.resumed"}:
            self._events[key] = event

    def events(self, at_ms: float) -> list[Event]:
        """Return the events with which a recording begins at this time: first the states."""
        events = sorted(self._events.values(), key=lambda event: "role" not in event)
        return [_used(event) | {"t": at_ms, "earlier": True} for event in events]


def state_in(event: Event) -> Event:
    """Return an event that has only the state of the node."""
    fields = {name: event.get(name) for name in ("t", "node", *STATE_FIELDS)}
    return _used(fields) | {"event": "node.state"}


def _used(fields: Event) -> Event:
    return {k: v for k, v in fields.items() if k not in UNUSED and v is not None}


def is_beat(event: Event) -> bool:
    """Return whether an event is a bare heartbeat, without the node's state."""
    return event.get("heartbeat") is True and "role" not in event


def _is_response(line: Line) -> bool:
    fields = line.fields
    return fields.get("event") == "rpc.sent" and fields.get("kind") == "AppendEntriesResponse"


def _beat(answer: Line, at_ms: float) -> Event:
    beat = {"event": "rpc.received", "node": answer.node, "heartbeat": True, "t": at_ms}
    if "due_ms" in answer.fields:
        beat["due_ms"] = answer.fields["due_ms"]
    return beat
