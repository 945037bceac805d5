"""`zraft trace`: what happened to one request, on all nodes.

It reads the same files as `zraft logs`. `zraft kv put --explain` prints the same timeline.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from itertools import groupby
from typing import Annotated, Any

import msgspec
import typer

from zraft import clock
from zraft.advice import suggest
from zraft.cli.commands.logs.printer import time_of
from zraft.cli.commands.logs.verbs import open_files, report_gaps
from zraft.cli.errors import EXIT_OK
from zraft.cli.options import CommandContext, command
from zraft.cli.output import join_and
from zraft.cluster.connect.view import ASK_MS, ClusterView
from zraft.cluster.logs.blocks import HELD_LINES, BackwardScan, Block, Selection
from zraft.cluster.logs.files import LogFiles
from zraft.cluster.logs.merge import WINDOW_ELSEWHERE_NS, WINDOW_NS, Line, Merger
from zraft.cluster.logs.request_trace import AROUND_NS, RequestStep, is_decided, request_steps
from zraft.cluster.logs.streams import Span, Stream
from zraft.errors import ControlError, NotFound, RequestError
from zraft.inputs.text import printable
from zraft.protocol.node import Trace
from zraft.protocol.results import to_json

app = typer.Typer(add_completion=False, rich_markup_mode=None)

IS_ID = re.compile(r"[0-9a-f]{1,15}-[0-9]{1,19}")
TRACE_MS = 10_000
"""How long the nodes trace everything for one request; the last steps come after its answer."""
LATEST = suggest("logs tail -e request.taken") + "     (shows the latest requests)"

LineTime = tuple[bool, int]
"""A line's sort key: whether it is from this boot (each boot has its own clock), and its time."""

CODES = {
    "UNKNOWN": "it may be applied later, or never",
    "UNAVAILABLE": "it was not applied",
    "NOT_LEADER": "ask another node",
    "BUSY": "too many requests wait here",
    "INVALID": "it is invalid, and changes nothing",
    "UNCONFIRMED": "a result that counts if the client's confirming voters agree",
}
"""Descriptions of the reply codes whose names are not self-explanatory."""


@command(app, "trace", examples=["zraft trace 1f-3", "zraft trace 1f-3 --json"])
def trace(
    run: CommandContext,
    request: Annotated[
        str, typer.Argument(metavar="REQUEST", help="Its id, e.g. 1f-3, as in errors and logs.")
    ],
) -> int:
    """Show the path of one request through all nodes, step by step.

    The nodes must have traced it: see logging.trace.
    """
    if IS_ID.fullmatch(request) is None:
        raise ControlError(
            f'"{printable(request)}" is not the id of a request',
            why="an id is a hex number, a dash and a number: 1f-3",
            try_=LATEST,
        )
    steps = read_steps(run, request)
    if not run.out.machine:
        for line in timeline(request, steps, run.out.paint):
            run.out.line(line)
        return EXIT_OK
    for step in steps:
        document: dict[str, Any] = msgspec.to_builtins(step)
        value = document if run.out.field is None else document.get(run.out.field, "")
        run.out.value(value if isinstance(value, str) else to_json(value))
    return EXIT_OK


# ------------------------------------------------------------------------------------- reading


def read_steps(run: CommandContext, request: str) -> list[RequestStep]:
    """Return the steps of a request; raise NotFound with the reason if the logs lack it.

    Lines reach the files with a delay, so this waits for the last lines of a recent request.
    """
    run.cluster_file()
    with closing(open_files(run, None)) as files, run.out.working(f"looking for {request}"):
        _wait_until_written(files, request)
        found = _Search(files.streams(), request)
        steps = request_steps(found.lines(), request, found.own) if found.own else []
    report_gaps(run, files)
    if not steps:
        raise _unknown(request, found)
    for gap in found.gaps():
        run.out.warning(f"some steps may be missing: {gap}")
    return steps


def _wait_until_written(files: LogFiles, request: str) -> None:
    """Wait until the files have the lines of this moment, or those around the request's answer."""
    window_ns = WINDOW_ELSEWHERE_NS if files.elsewhere else WINDOW_NS
    complete_ns = clock.monotonic_ns() + window_ns
    while True:
        began_ns = clock.monotonic_ns()
        own = _Search(files.streams(), request, since_ns=began_ns - AROUND_NS).own
        if any(line.fields.get("event") == "request.answered" for line in own):
            latest_ns = max(0 if line.old else line.mono_ns for line in own)
            if latest_ns > clock.monotonic_ns() + window_ns:  # by the clock of another machine
                return
            complete_ns = latest_ns + window_ns
        if began_ns >= complete_ns:
            return
        clock.pause((complete_ns - began_ns) / 1e6)


class _Search:
    """Searches the logs backwards to the start of a request, or to their start if it is absent.

    `own` holds the lines that name the request. `oldest` and `newest` hold the first and the last
    line that was read of each trace.
    """

    def __init__(
        self, streams: Iterable[Stream], request: str, since_ns: int | None = None
    ) -> None:
        self.oldest: dict[str, Line] = {}
        self.newest: list[Line] = []
        self._busy: set[str] = set()
        self._blocks: list[tuple[Stream, Span, LineTime]] = []
        own: list[Line] = []
        begin = None if since_ns is None else (True, since_ns)
        walk, spelled = BackwardScan(streams), f'"{request}"'.encode()
        for block in walk:
            stream, first = block.stream, block.first
            assert first is not None
            self._blocks.append((stream, block.span, _when(first)))
            if stream.is_trace:
                if stream.node not in self.oldest:
                    self.newest.append(block.lines[-1])
                self.oldest[stream.node] = first
            if spelled in block.data and len(own) < HELD_LINES:
                own += [line for line in block.lines if line.fields.get("request") == request]
                begin = _begin(own) if own else begin
            if begin is not None and _when(first) < begin:
                walk.leave(stream)
        merger = Merger()
        merger.add(own)
        self.own = merger.drain()

    def lines(self) -> Iterator[Line]:
        """Yield the lines that may concern the request, in merged order."""
        begin, (is_current, last_ns) = _begin(self.own), max(map(_when, self.own))
        first, end = min(map(_when, self.own)), (is_current, last_ns + AROUND_NS)
        is_over = is_decided(self.own)
        blocks = Selection()
        for stream, span, began in self._blocks:
            if began <= end or not is_over:
                blocks.keep(stream, span)

        def is_irrelevant(block: Block) -> bool:
            return block.is_idle and block.first is not None and _when(block.first) > end

        for line in blocks.lines(is_irrelevant):
            if line.fields.get("event") == "trace.suppressed" and first <= _when(line) <= end:
                self._busy.add(line.node)
            if _when(line) >= begin:
                yield line

    def gaps(self) -> Iterator[str]:
        """Yield the reasons why `lines` may be incomplete."""
        first = min(map(_when, self.own))
        if late := sorted(node for node, line in self.oldest.items() if _when(line) > first):
            yield f"the traces of {join_and(late)} do not reach back so far"
        if self._busy:
            yield f"{join_and(sorted(self._busy))} had more to trace than logging.trace allows"


def _begin(own: Sequence[Line]) -> LineTime:
    """Return the start of a request's time window, from the lines that name it."""
    taken_ns = (line.mono_ns - line.fields.get("elapsed_ms", 0) * 1_000_000 for line in own)
    return not own[0].old, min(taken_ns) - AROUND_NS


def _when(line: Line) -> LineTime:
    return not line.old, line.mono_ns


def _unknown(request: str, found: _Search) -> NotFound:
    """Return the error for a request that no line names."""
    if not found.oldest:
        return NotFound(
            f"no log names the request {request}",
            why='the nodes have written no traces: logging.trace is "off"',
            try_=suggest("kv put KEY VALUE --explain")
            + "     (traces this write, whatever the setting)",
        )
    times = sorted((*found.oldest.values(), *found.newest), key=_when)
    return NotFound(
        f"no log names the request {request}",
        why=f"the traces reach from {time_of(times[0])} to {time_of(times[-1])}; older ones "
        "are deleted, and under load a node traces only some requests",
        try_=(LATEST, suggest("kv put KEY VALUE --explain") + "     (traces a new write)"),
    )


# ----------------------------------------------------------------------------------- --explain


@contextmanager
def full_tracing(run: CommandContext) -> Iterator[None]:
    """Have the nodes trace all messages while a request is made.

    If the request fails, its path is shown before the error.
    """
    with closing(ClusterView.open(run.cluster, run.environ)) as view:
        view.ask_all(view.file.names, Trace("full", TRACE_MS), timeout_ms=ASK_MS)
    try:
        yield
    except RequestError as error:
        if error.request_id:
            explained(run, error.request_id)
        raise


def explained(run: CommandContext, request: str) -> dict[str, Any]:
    """Print the path of a request to stderr, and return it for the JSON document."""
    try:
        steps = read_steps(run, request)
    except NotFound as error:  # a missing trace must not fail the request
        run.out.message(f"{error.what}: {error.why}")
        return {"steps": []}
    if not run.out.machine:
        for line in timeline(request, steps, run.out.paint_err):
            run.out.message(line)
    return {"steps": msgspec.to_builtins(steps)}


# ------------------------------------------------------------------------------------- drawing


Paint = Callable[[str, str], str]
"""Returns a text in a style."""


def timeline(request: str, steps: Sequence[RequestStep], paint: Paint) -> Iterator[str]:
    """Yield the lines of the timeline: time, node and step."""
    rows = [*_rows(steps)]
    width = max(len(who) for _, who, _, _ in rows)
    ended_ms = max((step.t_ms for step in steps if step.step == "answered"), default=None)
    end = "no answer" if ended_ms is None else f"answered after {ended_ms:.1f} ms"
    yield paint(f"request {request}: {end}", "bold")
    for t_ms, who, text, style in rows:
        yield f"{paint(f'{t_ms:9.1f} ms', 'dim')}  {who:<{width}}  {paint(text, style)}"


def _rows(steps: Sequence[RequestStep]) -> Iterator[tuple[float, str, str, str]]:
    """Yield time, who, what and its style. Followers that apply the entry share a row."""
    words = StepDescriber(steps)
    for is_applied, group in groupby(steps, key=lambda step: step.step == "applied"):
        some = [*group]
        if is_applied:
            nodes = " ".join(sorted({step.node for step in some}))
            yield some[0].t_ms, nodes, words.describe(some[0]), ""
        else:
            for step in some:
                yield step.t_ms, step.node, words.describe(step), STYLES.get(step.step, "")


STYLES = {
    "committed": "green",
    "lost": "red",
    "truncated": "red",
    "ended": "red",
    "paused": "yellow",
}


class StepDescriber:
    """Describes the steps of a request, which must be passed in order."""

    def __init__(self, steps: Sequence[RequestStep]) -> None:
        """Collect the request's entries: if there are several, descriptions give their index."""
        proposed = [step for step in steps if step.step == "proposed"]
        self._entries = {(step.index, step.term) for step in proposed}
        self._leaders = {step.node for step in proposed}
        self._known: set[str] = set()  # nodes that have the request

    def describe(self, step: RequestStep) -> str:
        """Return a description of a step."""
        it = "it" if len(self._entries) < 2 else f"entry {step.index}"
        to = join_and(sorted(step.peers))
        match step.step:
            case "parked":
                return self._get(step, "queues it until there is a leader")
            case "forwarded":
                text = self._get(step, f"forwards it to the leader, {to}")
                self._known |= set(step.peers)
                return text
            case "reading":
                return self._get(step, "starts a linearizable read")
            case "proposed":
                where = f"entry {step.index}, term {step.term}"
                return self._get(step, f"appends it to its log: {where}")
            case "repeated":
                self._leaders.discard(step.node)
                return self._get(step, f"has applied it before, as entry {step.index}")
            case "asked":
                return f"asks the leader, {to}, for a read index"
            case "confirmed":
                return f"confirms its leadership, and replies to {to}"
            case "sent":
                return f"sends {it} to {to}"
            case "lost":
                return f"loses {it} on the way to {to}"
            case "stored":
                return f"has {it} on disk, and acknowledges to {to}" if to else f"has {it} on disk"
            case "committed":
                return f"commits {it}: a majority has it on disk"
            case "applied":
                return "applied here, too"
            case "truncated":
                return f"discards {it}: the leader, {to}, has another entry there"
            case "answered":
                what = "applies it, and answers" if step.node in self._leaders else "answers"
                if step.code == "OK":
                    return f"{what} {to or 'the client'}"
                why = CODES.get(step.code, step.code.lower().replace("_", " "))
                return f"answers {to or 'the client'}: {why}"
            case "leads":
                return f"becomes the leader in term {step.term}"
            case "ended":
                return "is dead"
            case "paused":
                return "is paused"

    def _get(self, step: RequestStep, text: str) -> str:
        """Return `text`, with a prefix if the node has just received the request from a client."""
        is_new = step.node not in self._known
        self._known.add(step.node)
        return f"gets the request, and {text}" if is_new else text
