"""The writer of a process's two JSON log files, `log.jsonl` and `trace.jsonl`.

    emit(event, **fields)   decisions   → log.jsonl     always written, but for long runs
    trace(event, **fields)  messages    → trace.jsonl   off | auto (limited per second) | full
    repeat(subject, …)      of timers   → trace.jsonl   with auto, few lines for a run of equal ones
    notice(fact)            the core's typed facts      → the stream that `catalog` names

This module buffers lines (at most 64, for at most 100 ms; warnings and errors not at all) and
rotates the files by size. It is their only writer, so there are no races. It never blocks on
another process: it uses no pipe, no socket and no lock. It never stops the process either: a line
that cannot be written is counted (`dropped_lines`) and lost. A wrong event name or field is a bug
and fails an assert; tests/unit/events/test_catalog.py finds it first.

structlog binds and processes the events of the log (with one cached logger, because a lazy proxy
costs twice as much). Trace events can be a thousand times as frequent, and structlog would be a
quarter of their cost, so they call the same processors directly. msgspec encodes both. The files
are opened with O_APPEND, and each flush is one `write`, so kill -9 loses at most the buffered lines
and never leaves a partial one.
"""

import math
import os
import sys
from collections import defaultdict
from collections.abc import Callable, Hashable, Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Literal, NamedTuple, Protocol

import msgspec.json

from zraft import clock
from zraft.events.catalog import EVENTS, render_events_markdown
from zraft.events.core import FAILED_QUERY
from zraft.events.files import BUFFER_LINES, ErrFile, LineFile, Locate
from zraft.events.repeats import TRACE_EVERY_NS, Describe, LogRuns, TraceRuns
from zraft.events.spec import EventSpec

__all__ = ["EVENTS", "EventSpec", "Fact", "Telemetry", "TraceMode", "render_events_markdown"]

TraceMode = Literal["off", "auto", "full"]

LINE_VERSION = 1
BUFFER_MS = 100
RESTORE_EVERY_MS = 2000
TRACE_WINDOW_NS = 1_000_000_000
DEFAULT_EVENTS_PER_S = 300
"""With any other limit, the user has chosen a rate, and a steady load is not sampled."""
FLOOD_FACTOR = 3
"""A window of the trace is flooded if it has more than this many times the events of its limit."""
FLOOD_DIVISOR = 10
"""The window after a flooded one gets the limit divided by this, unless a viewer is attached.

Under such a load, the trace is a sample either way, and a smaller one takes less from the requests.
"""
WATCHED_EVENTS_PER_S = 1000
"""The trace rate limit while a live viewer is attached."""
MEMBER_FIELDS = frozenset(
    {"peer", "leader", "target", "votes", "heard", "voters", "outgoing", "learners", "joining"}
)
"""Event fields that hold member ids, which are written as node names."""

_FIELDS = {name: frozenset(spec.fields) for name, spec in EVENTS.items()}
_POSSIBLE = {name: _FIELDS[name].union(spec.optional) for name, spec in EVENTS.items()}
_TRACED = frozenset(name for name, spec in EVENTS.items() if spec.stream == "trace")
_NO_CHANGES = ("request.", "loop.", "timer.", "timeouts.", "gc.", "storage.sync_slow")
"""The prefixes of the events that end no run of the trace."""
_FORMATTED_FIELDS = MEMBER_FIELDS | {"names", "pre_vote"}
STEADY_NS = 3_000_000_000
"""A load is steady once it has lasted this long, and nothing else has happened meanwhile."""
PAUSE_NS = 200_000_000
"""A load ends with a pause of this length, so the next request is a lone one."""
PERIOD_NS = 2_000_000_000
SAMPLE_NS = 200_000_000
"""The start of each period is traced. By the wall clock, so all nodes keep the same requests."""
OWN_LINES = frozenset({"request.taken", "request.answered"})
"""By these, `zraft trace` finds a request."""
LOAD_EVENTS = frozenset({"request.answered", "entries.appended"})
"""The signs of a load. Messages are none, because heartbeats never pause."""
ROUTINE_FACTS = frozenset({"entries.appended", "commit.advanced"})


def is_in_sample(event: str, wall_ns: int) -> bool:
    """Return whether to trace this event of a steady load."""
    return event in OWN_LINES or wall_ns % PERIOD_NS < SAMPLE_NS


class SteadyLoad:
    """When the present load becomes steady, and when it ends unless it goes on.

    A sample of its *routine* is then enough for the trace. The routine is what every successful
    request causes: appends, their acknowledgements, and commits. Votes, refusals and dropped
    messages are no part of it. A request's own lines are in every sample.
    """

    def __init__(self) -> None:
        self._steady_ns = 0
        self._ends_ns = 0

    def is_steady(self, now_ns: int) -> bool:
        """Return whether the routine is only sampled now."""
        return self._steady_ns <= now_ns < self._ends_ns

    def on_load(self, now_ns: int) -> None:
        """Record a request or an entry."""
        if now_ns >= self._ends_ns:
            self.postpone(now_ns + STEADY_NS)
        self._ends_ns = now_ns + PAUSE_NS

    def postpone(self, until_ns: int) -> None:
        """Let no load count as steady before then."""
        self._steady_ns = max(self._steady_ns, until_ns)


class Fact(Protocol):
    """A typed fact with the name of its event; the attributes are the event's fields."""

    @property
    def event(self) -> str:
        """Return the name of the event."""
        ...


def _no_context() -> Mapping[str, object]:
    return {}


def _label(member: int) -> str:
    return f"{member:016x}"


def _format_field(value: object) -> object:
    """Format a name, a list of names, or the flag `pre_vote` for the `msg` sentence."""
    if isinstance(value, bool):
        return "pre-vote" if value else "vote"
    if isinstance(value, list | tuple):
        return " ".join(map(str, value)) or "none"
    return value or "none"


def _add_sentence(_logger: object, _level: str, fields: dict[str, Any]) -> dict[str, Any]:
    fields["msg"] = sentence(fields)
    return fields


def sentence(fields: Mapping[str, Any]) -> str:
    """Return the human-readable `msg` of an event."""
    if fields["event"] == "apply.failed" and fields.get("query"):
        return FAILED_QUERY.format_map(fields)
    formatted = fields
    if not _FORMATTED_FIELDS.isdisjoint(fields):
        formatted = {**fields}
        for name in _FORMATTED_FIELDS & fields.keys():
            formatted[name] = _format_field(fields[name])
    text = EVENTS[fields["event"]].template.format_map(formatted)
    if fields.get("since_start"):
        text += " (counted from this node's start)"
    return text + _cause_of_exit(fields) if fields["event"] == "process.exited" else text


def _cause_of_exit(fields: Mapping[str, Any]) -> str:
    """Return the signal or the exit code. Of an adopted process, neither may be known."""
    if fields["signal"]:
        return f": signal {fields['signal']}"
    return "" if fields["exit_code"] is None else f": exit code {fields['exit_code']}"


def with_names(fields: Mapping[str, object], label: Callable[[int], str]) -> dict[str, object]:
    """Return the fields with member ids replaced by names; id 0 becomes the empty string."""
    named = dict(fields)
    for name in MEMBER_FIELDS & fields.keys():
        value = fields[name]
        if isinstance(value, int):
            named[name] = label(value) if value else ""
        elif isinstance(value, tuple | list):
            named[name] = [label(member) for member in value]
    return named


class LineStamp(NamedTuple):
    """When a line was reported, and the context at that moment."""

    seq: int
    wall_ns: int
    mono_ns: int
    context: Mapping[str, object]


class PendingTraceLine(NamedTuple):
    """A trace line that is buffered but not rendered yet."""

    level: str
    event: str
    fields: dict[str, object]
    moment: LineStamp


class Telemetry:
    """The two diagnostic streams of one process.

    `context` is called for each line and returns the current values (role, term, leader, commit,
    applied, last). `label` turns a member id into the node's name. The owner sets both when it can.
    """

    def __init__(
        self,
        directory: Path,
        *,
        node: str,
        cluster: str,
        incarnation: int = 0,
        trace: TraceMode = "auto",
        trace_events_per_s: int = DEFAULT_EVENTS_PER_S,
        rotate_bytes: int = 16 << 20,
        rotate_files: int = 5,
        monotonic_ns: Callable[[], int] = clock.monotonic_ns,
        wall_time_ns: Callable[[], int] = clock.wall_time_ns,
        echo: Callable[[bytes], None] | None = None,
        locate: Locate = Path,
    ) -> None:
        """Set up both streams; the first flush creates the files. `echo` gets the log's lines."""
        self._echo = echo
        self.context: Callable[[], Mapping[str, object]] = _no_context
        self.label: Callable[[int], str] = _label
        self.mode: TraceMode = trace
        self.tracing = trace != "off"
        self.is_muted = False
        """Whether `takes` only counts; see `mute_if_over_limit`. Set it to False to end that."""
        self.seq = 0
        self._monotonic_ns = monotonic_ns
        self._wall_time_ns = wall_time_ns
        self._second, self._second_text = -1, ""
        self._encode = msgspec.json.Encoder(enc_hook=str).encode
        self._log = LineFile(directory / "log.jsonl", rotate_bytes, rotate_files, locate)
        self._trace = LineFile(directory / "trace.jsonl", rotate_bytes, rotate_files, locate)
        self._err = ErrFile(directory / "err", locate)
        self._identity = {"cluster": cluster, "node": node, "pid": os.getpid(), "inc": incarnation}
        self._log_lines = self._make_logger().bind(**self._identity)
        self._limits = {"off": 0, "auto": trace_events_per_s, "full": sys.maxsize}
        self._trace_limit = self._limits[trace]
        self._samples = trace == "auto" and trace_events_per_s == DEFAULT_EVENTS_PER_S
        self._load = SteadyLoad()
        self._watched_until_ns = 0
        self._window_start_ns = 0
        self._window_count = 0
        self._window_limit = self._trace_limit
        self._window_omitted = 0  # reported as suppressed, once the window has ended
        self._suppressed: dict[str, int] = defaultdict(int)
        self._waiting_since_ms: int | None = None
        self._held: list[PendingTraceLine] = []
        self._log_runs = LogRuns()
        self._runs = TraceRuns()
        self._restore_ms: float = 0
        self._repeat_window = 0

    @property
    def dropped_lines(self) -> int:
        """Return how many lines could not be written since the start."""
        return self._log.dropped_lines + self._trace.dropped_lines

    def emit(self, event: str, /, **fields: object) -> None:
        """Write one event of the catalog, with exactly its declared fields, to its stream.

        Warnings and errors are in the file when this returns.
        """
        spec = EVENTS.get(event)
        assert spec is not None, f"event {event!r} is not in zraft/events/catalog.py"
        assert fields.keys() == _FIELDS[event] or (
            _FIELDS[event] <= fields.keys() <= _POSSIBLE[event]
        ), f"event {event!r} has the fields {spec.fields + spec.optional}, got {tuple(fields)}"
        if spec.stream == "trace":
            if self.takes(event):
                if not event.startswith(_NO_CHANGES):
                    self._end_repeats()
                self._window_count += 1
                self._hold(spec.level, event, fields)
            return
        is_full = self.mode == "full"
        skipped = 0 if is_full else self._log_runs.admit(event, fields, self._monotonic_ns())
        if skipped is None:
            if spec.level == "info":  # in any mode, because a script may wait for it
                self._hold(spec.level, event, fields)
            return
        if skipped:
            fields["skipped"] = skipped
        if not event.startswith(_NO_CHANGES):
            self._end_repeats()
            self._load.postpone(self._monotonic_ns() + STEADY_NS)
        getattr(self._log_lines, spec.level)(event, _moment=self._now(), **fields)
        if spec.level in {"warning", "error"}:
            self._log.flush()

    def trace(self, event: str, /, **fields: object) -> None:
        """Write one event of the trace stream, unless traces are off or over their limit.

        On a hot path, call `takes` before you build the arguments.
        """
        if self.tracing:
            self.emit(event, **fields)

    def repeat(self, subject: Hashable, says: object, event: str, describe: Describe) -> None:
        """Trace an event that a timer may repeat; see `zraft.events.repeats`. Call `takes` first.

        Runs are folded with auto, unless a viewer asked for more. The newest event of each is
        written when its window ends, and before a change. So the trace has the last heartbeat
        before something happened.

        `describe` returns the fields. It is called only for an event that is written.
        """
        if self.mode != "auto" or self._watched_until_ns:
            self.emit(event, **describe())
            return
        # Windows follow the wall clock, so that sender and receiver keep the same message.
        wall_ns = self._wall_time_ns()
        window = wall_ns // TRACE_EVERY_NS
        if window != self._repeat_window:
            self._repeat_window = window
            self._end_repeats()
        self.seq += 1
        moment = self.seq, wall_ns, self._monotonic_ns(), self.context()
        if not self._runs.add(subject, says, (event, describe, moment)):
            self._end_repeats()

    def takes(self, event: str, count: int = 1, *, is_routine: bool = False) -> bool:
        """Return whether an event of the trace would be written now.

        If the trace is over its limit, count `count` events as suppressed: the rest of a batch.
        The routine of a steady load is only sampled; see `SteadyLoad`.
        """
        if self.is_muted:
            self._suppressed[event] += count
            return False
        if not self.tracing:
            return False
        now_ns = self._monotonic_ns()
        if now_ns - self._window_start_ns >= TRACE_WINDOW_NS:
            self._begin_window(now_ns)
        limit = self._window_limit
        if is_routine and self._samples:
            if event in LOAD_EVENTS:
                self._load.on_load(now_ns)
            # A flood has a sample of its own, after which the trace can be muted.
            is_sampled = limit == self._trace_limit and self._load.is_steady(now_ns)
            if is_sampled and not is_in_sample(event, self._wall_time_ns()):
                limit = 0
        if self._window_count < limit:
            return True
        if self.tracing:
            self._suppressed[event] += count
        return False

    def mute_if_over_limit(self) -> None:
        """Stop reading the clock for each event, if the trace is over its limit now.

        The caller ends this within milliseconds, because no new window can begin meanwhile.
        """
        is_over = self.tracing and self._window_count >= self._window_limit
        self.is_muted = is_over and self._monotonic_ns() - self._window_start_ns < TRACE_WINDOW_NS
        if self.is_muted:
            self._load.on_load(self._monotonic_ns())  # `takes` will not

    def watch(self, mode: TraceMode, for_ms: int, folds: bool = False) -> None:
        """Raise tracing to this mode for `for_ms`, for a live viewer; never lower it.

        A viewer that `folds` only keeps a steady load from being sampled.
        No timer is needed: expiry is checked at the start of each one-second window.
        """
        until_ns = self._monotonic_ns() + for_ms * 1_000_000
        if self._suppressed and self._load.is_steady(self._monotonic_ns()):
            self._write_suppressed()  # later, it would cast doubt on what the viewer sees
        self._load.postpone(until_ns)
        if folds:
            return
        wanted = min(self._limits[mode], WATCHED_EVENTS_PER_S)
        self._window_limit = self._trace_limit = max(self._trace_limit, wanted)
        self._watched_until_ns = max(self._watched_until_ns, until_ns)
        self.tracing = self._trace_limit > 0

    def notice(self, fact: Fact) -> None:
        """Write a typed fact of the core, with names for the member ids."""
        if self.is_muted and fact.event in _TRACED:
            self._suppressed[fact.event] += 1
            return
        spec = EVENTS.get(fact.event)
        assert spec is not None, f"event {fact.event!r} is not in zraft/events/catalog.py"
        is_routine = fact.event in ROUTINE_FACTS
        if spec.stream == "trace" and not self.takes(fact.event, is_routine=is_routine):
            return
        self.emit(fact.event, **self.fields_of(fact))

    def fields_of(self, fact: Fact) -> dict[str, object]:
        """Return the fields of a fact, with names for the member ids."""
        fields = {name: getattr(fact, name) for name in EVENTS[fact.event].fields}
        return with_names(fields, self.label)

    def report(self, event: str, /, **fields: object) -> None:
        """Write an event with member ids, which become names."""
        self.emit(event, **with_names(fields, self.label))

    def flush(self, now_ms: int) -> None:
        """Write lines that have waited for 100 ms. Called at the end of each turn of the loop.

        Args:
            now_ms: the loop's time, from any clock that never goes back.
        """
        if now_ms >= self._restore_ms:
            self._restore_ms = now_ms + RESTORE_EVERY_MS
            for file in (self._log, self._trace, self._err):
                file.restore()
        if self._suppressed:
            self._report_suppressed(self._monotonic_ns())
        if not self._log.lines and not self._trace.lines and not self._held:
            self._waiting_since_ms = None
        elif self._waiting_since_ms is None:
            self._waiting_since_ms = now_ms
        elif now_ms - self._waiting_since_ms >= BUFFER_MS:
            self.write_out()

    def next_deadline_ms(self) -> int | None:
        """Return when to call `flush` next, on the clock that `flush` gets; None if not needed."""
        return None if self._waiting_since_ms is None else self._waiting_since_ms + BUFFER_MS

    def write_out(self) -> None:
        """Write all buffered lines now: before an exit, a deliberate crash, a core dump."""
        self._render_held()
        self._log.flush()
        self._trace.flush()
        self._waiting_since_ms = None

    def reopen(self) -> None:
        """Flush and reopen the files, in case they were moved."""
        self.write_out()
        self._log.close()
        self._trace.close()

    def close(self) -> None:
        """Write everything, including the last count of suppressed traces, and close the files."""
        self._restore_ms = math.inf  # the directory may be deleted next
        self._end_repeats()
        if self._suppressed:
            self._write_suppressed()
        self.write_out()
        self._log.close()
        self._trace.close()

    def _make_logger(self) -> Any:
        import structlog  # readers of logs import this module too, and do not need it

        processors: list[Any] = [_add_sentence, self._to_log_line]
        return structlog.wrap_logger(
            self._log,
            processors=processors,
            wrapper_class=structlog.make_filtering_bound_logger(0),
        )

    def _to_log_line(self, logger: object, level: str, fields: dict[str, Any]) -> bytes:
        line = self._to_line(logger, level, fields)
        if self._echo is not None:
            self._echo(line)
        return line

    def _to_line(self, _logger: object, level: str, fields: dict[str, Any]) -> bytes:
        """Add the timestamps and context, order the fields for reading, and encode the line."""
        seq, wall_ns, mono_ns, context = fields.pop("_moment")
        line = {
            "ts": self._timestamp(wall_ns),
            "level": level,
            "event": fields.pop("event"),
            "msg": fields.pop("msg"),
            "seq": seq,
            "mono_ns": mono_ns,
            **context,
            **fields,
            "v": LINE_VERSION,
        }
        return self._encode(line)

    def _now(self) -> LineStamp:
        self.seq += 1
        return LineStamp(self.seq, self._wall_time_ns(), self._monotonic_ns(), self.context())

    def _hold(self, level: str, event: str, fields: dict[str, object]) -> None:
        """Keep a line of the trace as values; it is rendered with the others 100 ms later.

        Rendering one line at a time costs an idle node seven times as much, because the code has
        left the processor's cache by then (measured: 42 against 6 µs).
        """
        self._held.append(PendingTraceLine(level, event, fields, self._now()))
        self._runs.pass_over()
        if len(self._held) >= BUFFER_LINES:
            self._render_held()

    def _end_repeats(self) -> None:
        if self._runs.newest:
            for event, fields, moment in self._runs.take():
                self._window_count += 1
                self._held.append(PendingTraceLine("debug", event, fields, LineStamp(*moment)))

    def _render_held(self) -> None:
        held, self._held = self._held, []
        for level, event, fields, moment in held:
            line = {**self._identity, **fields, "event": event, "_moment": moment}
            self._trace.msg(self._to_line(None, level, _add_sentence(None, level, line)))

    def _timestamp(self, wall_ns: int) -> str:
        second, nanos = divmod(wall_ns, 1_000_000_000)
        if second != self._second:
            self._second = second
            self._second_text = f"{datetime.fromtimestamp(second, UTC):%Y-%m-%dT%H:%M:%S}"
        return f"{self._second_text}.{nanos // 1000:06d}Z"

    def _begin_window(self, now_ns: int) -> None:
        """Begin the next one-second window of the trace rate limit."""
        if self._suppressed:
            self._report_suppressed(now_ns)
        if self._watched_until_ns and now_ns >= self._watched_until_ns:
            self._watched_until_ns = 0
            self._trace_limit = self._limits[self.mode]
            self.tracing = self.mode != "off"
        limit = self._trace_limit
        was_flooded = self._window_count + self._window_omitted > FLOOD_FACTOR * limit
        follows_it = now_ns - self._window_start_ns < 2 * TRACE_WINDOW_NS
        if was_flooded and follows_it and not self._watched_until_ns:
            limit = math.ceil(limit / FLOOD_DIVISOR)
        self._window_start_ns, self._window_limit = now_ns, limit
        self._window_count = self._window_omitted = 0

    def _report_suppressed(self, now_ns: int) -> None:
        if now_ns - self._window_start_ns >= TRACE_WINDOW_NS:
            self._write_suppressed()

    def _write_suppressed(self) -> None:
        kinds = dict(self._suppressed)
        self._suppressed.clear()
        count = sum(kinds.values())
        self._window_omitted += count  # one window may be reported in several parts
        self._hold("debug", "trace.suppressed", {"count": count, "kinds": kinds})
