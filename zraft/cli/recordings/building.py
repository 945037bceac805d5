"""Recordings for `zraft dashboard export`: from logs, a checked run, a seed or a script.

Each source is converted to log lines, and those to the events that the live page receives. So the
page plays all of them the same way.
"""

import heapq
import itertools
from collections import Counter, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from datetime import datetime
from operator import attrgetter
from pathlib import Path
from typing import NamedTuple

import msgspec

from zraft.cli.recordings.calls import page_calls
from zraft.cluster.logs.blocks import BackwardScan, Selection
from zraft.cluster.logs.files import BOOT_SLACK_NS, SUPERVISOR, LogFiles, stamp
from zraft.cluster.logs.merge import Line
from zraft.cluster.logs.search import Filters, search
from zraft.cluster.logs.streams import STDERR, Stream
from zraft.errors import EXIT_IO, ControlError
from zraft.events.catalog import EVENTS
from zraft.machine.kv.describe import entry_text, operation_text
from zraft.testing.live.directory import read_document
from zraft.testing.live.run.calls import read_kept_calls, without_keys
from zraft.text import printable
from zraft.web.feed import OMITTED_EVENTS, Carryover, Event, Feed, is_beat, state_in
from zraft.web.texts import EntryTexts, Text
lazy from zraft.testing.checker.counterexample import describe_operation
lazy from zraft.testing.checker.formats import read_any_history
lazy from zraft.testing.checker.linearizability import check_history
lazy from zraft.testing.checker.store import check_store
lazy from zraft.testing.live.runner import CRASHED
lazy from zraft.testing.rafttest.recorder import ScriptRecorder
lazy from zraft.testing.sim.recorder import Recorder
lazy from zraft.testing.sim.runner import Outcome

MAX_EVENTS = 30_000
"""The page's limit, which keeps it responsive. The newest events are kept."""
MAX_OLDER = 10_000
"""Events before those, without messages and writes: a busy minute must not push out an election."""
MAX_HEARTBEATS = 30_000
"""Heartbeats are counted apart, so that a quiet hour does not push out the election before it."""
IDLE_BYTES = 32 << 20
"""How much it reads of traces that hold nothing but heartbeats."""
LOGS, VERDICT, HISTORY = "logs", "run.json", "history.jsonl"  # in the directory of a `check run`
ENTRIES = "entries.json"  # in that of a `zraft run`
ENTRIES_SCHEMA = "zraft.run.entries/1"
_TRACED = frozenset(name for name, spec in EVENTS.items() if spec.stream == "trace")
_WHEN = attrgetter("when")


class Failure(NamedTuple):
    """A violation or crash, and when it became visible."""

    at_ns: int
    text: str


class _Verdict(msgspec.Struct):
    """The fields of a `check run` verdict that a recording uses."""

    crashes: list[str]
    not_linearizable: list[str]
    stalls: list[str] = []


class _Entries(msgspec.Struct, tag_field="schema", tag=ENTRIES_SCHEMA):
    """The descriptions of the newest entries of a cluster that is gone."""

    entries: list[Text]


class PageRecording(msgspec.Struct, kw_only=True, omit_defaults=True):
    """The data of an exported page. `at`: start position; `repeat`: the command to reproduce it.

    `more`: some earlier events were left out. `more_heartbeats`: earlier heartbeats were.
    `calls`: those of the command of a `zraft run`, which made `total_calls`. `scripted`: each
    write was chosen, so the page tells of all.
    """

    cluster: str
    names: list[str]
    events: list[Event]
    values: bool
    at: float | None = None
    repeat: str = ""
    more: bool = False
    more_heartbeats: bool = False
    calls: list[Event] = []
    total_calls: int = 0
    scripted: bool = False

    def drop_values(self) -> None:
        """Leave out keys and values, and what may quote them."""
        self.values = False
        self.events = [event for event in self.events if event["event"] != "entries.read"]
        for event in self.events:
            if event["event"] == "run.failed":
                event["text"] = "…"
            if event["event"] == "call.touched":
                event.pop("text", None)
            if event["event"] == "node.failed" and event.get("exit_code") != EXIT_IO:
                event.pop("why", None)
        for one in (*self.events, *self.calls):
            one.pop("error", None)
            one.pop("key", None)
            one.pop("subject", None)
            for name in {"effect", "rule"} & one.keys():
                one[name] = without_keys(str(one[name]))


def of_logs(directory: Path, last_ms: int | None) -> PageRecording:
    """Record the logs in a directory; with `last_ms`, only their end.

    Raises:
        ControlError: there are none.
    """
    recording, _ = _record_logs(directory, directory.name, last_ms)
    _add_texts(recording, EntryTexts(directory, recording.names).read_new())
    return recording


def of_check(directory: Path, last_ms: int | None) -> PageRecording:
    """Record a run of `zraft check run`, positioned at its first failure, or one of `zraft run`.

    The disks of its nodes are gone; the entries' texts come from the clients' history, or from
    `keep_entries`. A run that was interrupted has only logs.
    """
    recording, times = _record_logs(directory / LOGS, directory.name, last_ms)
    texts: list[Text] = []
    if (directory / VERDICT).exists():
        texts, failures = _read_verdict(directory, times.ended_ns)
        _add_failures(recording, times, [*_crashes(directory / LOGS), *failures])
    elif (directory / ENTRIES).exists():
        texts = read_document(directory / ENTRIES, _Entries, "the list of entries").entries
    else:
        recording.values = any("error" in event for event in recording.events)
    _add_calls(recording, times, directory)
    _add_texts(recording, texts)
    return recording


def _add_calls(recording: PageRecording, times: _Times, directory: Path) -> None:
    """Add the calls of a `zraft run`. One that failed is positioned at its weightiest fault."""
    if (kept := read_kept_calls(directory)) is None:
        return
    recording.calls, events = page_calls(kept, times.began_ns, times.wanted_ns)
    recording.total_calls = kept.total
    recording.events = [*heapq.merge(recording.events, events, key=lambda event: event["t"])]
    if kept.exit:
        recording.at = next((event["t"] for event in events if event.get("rank") == 1), None)
    if not kept.values:
        recording.drop_values()


def keep_entries(cluster_directory: Path, directory: Path) -> None:
    """Save the descriptions of a cluster's newest entries in a run's directory."""
    names = [path.parent.name for path in cluster_directory.glob("*/wal")]
    entries = _Entries(EntryTexts(cluster_directory, names).read_new())
    (directory / ENTRIES).write_bytes(msgspec.json.encode(entries))


def _read_verdict(directory: Path, ended_ns: int) -> tuple[list[Text], list[Failure]]:
    """Return the entry texts of a checked run, and the failures that its checker found."""
    verdict = read_document(directory / VERDICT, _Verdict, "the verdict")
    history = read_any_history(directory / HISTORY)
    texts = [
        (op.note["index"], op.note["term"], operation_text(op.op, op.key, op.value))
        for op in history.operations
        if op.is_write and {"index", "term"} <= op.note.keys()
    ]
    failures = [Failure(ended_ns, text) for text in verdict.crashes if CRASHED not in text]
    failures += [Failure(ended_ns, text) for text in verdict.stalls]
    if verdict.not_linearizable:
        for example in check_history(history.operations).counterexamples:
            op = example.operation
            text = f"{example.key}: {example.why} (client {op.process}: {describe_operation(op)})"
            failures.append(Failure(op.return_ns or 0, text))
    found = check_store(history.store_lines).complaints
    return texts, failures + [Failure(one.at_ns, f"{one.rule}: {one.why}") for one in found]


def _crashes(directory: Path) -> list[Failure]:
    """Return the unexpected exits of nodes, including those before the recorded part."""
    return [
        Failure(line.fields["mono_ns"], f"{line.fields['name']} ended by itself")
        for line in _supervisor_lines(directory, ("process.exited",))
        if not line.fields["expected"]
    ]


def _supervisor_lines(
    directory: Path, events: tuple[str, ...], boot: str | None = None
) -> list[Line]:
    wanted = Filters(events=events)
    with closing(LogFiles(directory, [SUPERVISOR], boot=boot)) as files:
        lines = search(files.streams(), wanted, count=None, heartbeats=False).blocks.lines()
        return [*filter(wanted.wants, lines)]


def of_seed(outcome: Outcome, recorder: Recorder, last_ms: int | None) -> PageRecording:
    """Record a simulated run; one with a violation is positioned at its end."""
    lines = recorder.lines()
    end_ns = lines[-1].mono_ns
    since_ns = 0 if last_ms is None else end_ns - last_ms * 1_000_000
    failures = [
        Failure(end_ns, text.replace(": Violation:", ":").partition("; ")[0])
        for text in outcome.violations
    ]
    recording, times = _record(f"seed {outcome.seed}", lines, since_ns)
    _add_failures(recording, times, failures)
    _add_texts(recording, _entry_texts(recorder.entries))
    recording.repeat = f"zraft sim run {outcome.arguments}"
    return recording


def of_script(title: str, recorder: ScriptRecorder, violation: str | None) -> PageRecording:
    """Record a script for bare cores; one with a violation is positioned at its end."""
    lines = recorder.lines()
    recording, times = _record(title, lines, 0)
    recording.scripted = True
    if violation is not None:
        _add_failures(recording, times, [Failure(lines[-1].mono_ns, violation)])
    _add_texts(recording, _entry_texts(recorder.entries))
    return recording


def _entry_texts(payloads: Mapping[tuple[int, int], bytes]) -> list[Text]:
    return [(index, term, entry_text(data)) for (index, term), data in payloads.items()]


def _nothing_there(directory: Path) -> ControlError:
    return ControlError(
        f"there are no logs of nodes in {printable(str(directory))}",
        why="it has no directories with a log.jsonl, such as n1/log.jsonl",
        try_="a cluster's directory, or that of a run: --from runs/NAME",
    )


class _Times(NamedTuple):
    """The requested start time, and the times of the first and the last line."""

    wanted_ns: int
    began_ns: int
    ended_ns: int


def _record_logs(directory: Path, title: str, last_ms: int | None) -> tuple[PageRecording, _Times]:
    """Record the last boot of the machine that wrote the logs, which need not be this one.

    Each boot has its own CLOCK_MONOTONIC.
    """
    with closing(LogFiles(directory, None)) as files:
        ends = [_clocks(line) for stream in _timed(files) if (line := _last_line(stream))]
    if not ends:
        raise _nothing_there(directory)
    wall_ns, mono_ns = max(ends)
    boot = stamp(max(0, wall_ns - mono_ns - BOOT_SLACK_NS))
    wanted_ns = 0 if last_ms is None else max(0, mono_ns - last_ms * 1_000_000)
    with closing(LogFiles(directory, None, boot=boot)) as files:
        part = _Part(_timed(files), wanted_ns)
        # A paused node or a fault may have had its last line long before the part.
        known = _supervisor_lines(directory, Carryover.EVENTS, boot)
        known += [line for stream in _timed(files) if (line := _last_line(stream))]
        earlier = sorted((line for line in known if line.mono_ns < part.since_ns), key=_WHEN)
        merged = heapq.merge(earlier, part.blocks.lines(), key=_WHEN)
        lines = (line for line in merged if "seq" in line.fields and not line.old)
        recording, times = _record(title, lines, part.since_ns)
        recording.more |= part.is_cut or bool(files.take_gaps())
    if not recording.names or not recording.events:
        raise _nothing_there(directory)
    recording.more_heartbeats |= part.idle_bytes > IDLE_BYTES
    return recording, times._replace(wanted_ns=wanted_ns)


def _timed(files: LogFiles) -> list[Stream]:
    return [stream for stream in files.streams() if stream.name != STDERR]


def _last_line(stream: Stream) -> Line | None:
    """Return a stream's last line that has both clocks."""
    for _, data in stream.backwards():
        for line in stream.parse(data)[::-1]:
            with suppress(ValueError, OverflowError):
                if "seq" in line.fields and _clocks(line):
                    return line
    return None


def _clocks(line: Line) -> tuple[int, int]:
    """Return a line's wall time and CLOCK_MONOTONIC."""
    wall = datetime.fromisoformat(str(line.fields.get("ts")))
    return int(wall.timestamp() * 1e9), line.fields["mono_ns"]


class _Part:
    """The blocks of the newest lines, as many as a recording holds.

    The logs are complete from `since_ns`, and so are the traces unless it `is_cut`.
    """

    def __init__(self, streams: Sequence[Stream], wanted_ns: int) -> None:
        self.blocks = Selection()
        self.since_ns = wanted_ns
        self.idle_bytes = 0
        self.is_cut = False
        walk, events = BackwardScan(streams), 0
        for block in walk:
            first = block.first
            assert first is not None
            if first.old or first.mono_ns < wanted_ns:
                walk.leave(block.stream)
            if block.is_idle and block.stream in self.blocks:
                self.idle_bytes += len(block.data)
                if self.idle_bytes > IDLE_BYTES:
                    continue
            self.blocks.keep(block.stream, block.span)
            events += sum(
                count
                for head, count in Counter(block.heads).items()
                if not head.may_be_heartbeat and not head.event.startswith(OMITTED_EVENTS)
            )
            if events < MAX_EVENTS or (edge := walk.edge) is None:
                continue
            if events >= MAX_EVENTS + MAX_OLDER:
                self.since_ns = max(wanted_ns, edge[0])
                self.is_cut |= self.since_ns > wanted_ns
                return
            for stream in streams:
                self.is_cut |= stream.is_trace and walk.leave(stream)


class _Older:
    """What a recording keeps of the events before its newest ones."""

    def __init__(self) -> None:
        self.carryover = Carryover()
        self._kept: deque[Event] = deque()
        self._states: dict[object, Event] = {}

    def add(self, event: Event) -> None:
        """Take the next event. Of a run of messages and writes, each node's last state stays."""
        if event["event"] not in _TRACED:
            self._keep_states()
            self._keep(event)
        elif "role" in event:
            self._states.pop(event["node"], None)  # the order is that of the last ones
            self._states[event["node"]] = state_in(event)

    def events(self, until_ms: float) -> list[Event]:
        """Return the events with which the recording begins."""
        self._keep_states()
        at_ms = self._kept[0]["t"] if self._kept else until_ms
        return [*self.carryover.events(at_ms), *self._kept]

    def _keep_states(self) -> None:
        for state in self._states.values():
            self._keep(state)
        self._states.clear()

    def _keep(self, event: Event) -> None:
        self._kept.append(event)
        if len(self._kept) > MAX_OLDER:
            self.carryover.add(self._kept.popleft())


def _record(title: str, lines: Iterable[Line], since_ns: int) -> tuple[PageRecording, _Times]:
    """Return the events of merged lines, as many as a recording holds."""
    recording = PageRecording(cluster=title, names=[], events=[], values=True)
    names: set[str] = set()
    events: deque[tuple[int, Event]] = deque(maxlen=MAX_EVENTS)
    beats: deque[tuple[int, Event]] = deque(maxlen=MAX_HEARTBEATS)
    feed, numbers, older = None, itertools.count(), _Older()
    began_ns = ended_ns = since_ns
    for line in lines:
        names.update(_names(line))
        if feed is None and line.mono_ns >= since_ns:
            began_ns = line.mono_ns
            feed = Feed(began_ns)
        if feed is None:
            older.carryover.add(line.fields)
        ended_ns = max(ended_ns, line.mono_ns)
        for event in feed.tell([line]) if feed else ():
            if is_beat(event):
                recording.more_heartbeats |= len(beats) == MAX_HEARTBEATS
                beats.append((next(numbers), event))
            else:
                if len(events) == MAX_EVENTS:
                    recording.more = True
                    older.add(events[0][1])
                events.append((next(numbers), event))
    first = events[0][0] if recording.more else 0
    recording.events = [event for number, event in heapq.merge(events, beats) if number >= first]
    recording.events[:0] = older.events(events[0][1]["t"] if recording.more else 0.0)
    recording.names = sorted(names, key=lambda name: (len(name), name))
    return recording, _Times(since_ns, began_ns, ended_ns)


def _names(line: Line) -> Iterator[str]:
    """Yield the node that wrote the line or was spawned: a node may die before it logs."""
    if "role" in line.fields:
        yield line.node
    if line.fields.get("event") == "process.spawned":
        yield str(line.fields.get("name"))


def _add_texts(recording: PageRecording, texts: Iterable[Text]) -> None:
    recording.events.insert(0, {"event": "entries.read", "entries": sorted(texts)})


def _add_failures(recording: PageRecording, times: _Times, failures: Sequence[Failure]) -> None:
    """Insert failures at their times, or at the start if that part was dropped for size."""
    events = recording.events
    for failure in sorted(failures):
        if failure.at_ns < times.wanted_ns:
            continue
        at = max(0.0, round((failure.at_ns - times.began_ns) / 1e6, 3))
        position = next((i for i, event in enumerate(events) if event["t"] > at), len(events))
        events.insert(position, {"t": at, "event": "run.failed", "text": failure.text})
        if recording.at is None:
            recording.at = at
