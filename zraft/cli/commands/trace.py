"""`zraft trace`: what happened to one request, on all nodes.

It reads the same files as `zraft logs`. `zraft kv put --explain` prints the same timeline.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from itertools import groupby
from typing import Any

import msgspec
import typer

from zraft.advice import suggest
from zraft.cli.commands.logs.printer import time_of
from zraft.cli.commands.logs.verbs import open_files, report_gaps
from zraft.cli.options import CommandContext, command
from zraft.cli.output import join_and
from zraft.cli.parameters import argument
from zraft.cluster.connect.view import ASK_MS, ClusterView
from zraft.cluster.logs.request_search import RequestSearch, find_request, line_time
from zraft.cluster.logs.request_trace import RequestStep, request_steps
from zraft.errors import ControlError, NotFound, RequestError
from zraft.protocol.node import Trace
from zraft.protocol.results import to_json
from zraft.text import printable

app = typer.Typer(add_completion=False, rich_markup_mode=None)

IS_ID = re.compile(r"[0-9a-f]{1,15}-[0-9]{1,19}")
TRACE_MS = 10_000
"""How long the nodes trace everything for one request; the last steps come after its answer."""
LATEST = suggest("logs tail -e request.taken", note="(shows the latest requests)")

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
    request: str = argument("REQUEST", "Its id, e.g. 1f-3, as in errors and logs."),
) -> None:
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
        run.out.lines(timeline(request, steps, run.out.paint))
        return
    for step in steps:
        document = msgspec.to_builtins(step)
        value = document if run.out.field is None else document.get(run.out.field, "")
        run.out.value(value if isinstance(value, str) else to_json(value))


# ------------------------------------------------------------------------------------- reading


def read_steps(run: CommandContext, request: str) -> list[RequestStep]:
    """Return the steps of a request; raise NotFound with the reason if the logs lack it."""
    with closing(open_files(run, None)) as files, run.out.working(f"looking for {request}"):
        found = find_request(files, request)
        steps = request_steps(found.lines(), request, found.own) if found.own else []
    report_gaps(run, files)
    if not steps:
        raise _unknown(request, found)
    for gap in found.gaps():
        run.out.warning(f"some steps may be missing: {gap}")
    return steps


def _unknown(request: str, found: RequestSearch) -> NotFound:
    """Return the error for a request that no line names."""
    what = f"no log names the request {request}"
    note = "(traces a new write)" if found.oldest else "(traces this write, whatever the setting)"
    again = suggest("kv put KEY VALUE --explain", note=note)
    if not found.oldest:
        why = 'the nodes have written no traces: logging.trace is "off"'
        return NotFound(what, why=why, try_=again)
    times = sorted((*found.oldest.values(), *found.newest), key=line_time)
    why = (
        f"the traces reach from {time_of(times[0])} to {time_of(times[-1])}; older ones "
        "are deleted, and under load a node traces only some requests"
    )
    return NotFound(what, why=why, try_=(LATEST, again))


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
