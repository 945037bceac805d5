"""`zraft logs`: the log lines of all processes of a cluster, merged in order.

It reads files, and contacts the nodes only to resolve a role or to have heartbeats traced. See
`zraft.cluster.logs.merge` for the order, and `zraft.cluster.logs.search` for how lines are found.
"""

import fnmatch
import select
import sys
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from typing import Annotated

from zraft import clock
from zraft.advice import suggest
from zraft.cli.commands.logs.printer import LogPrinter, name_width, time_of
from zraft.cli.commands.logs.story import StoryPrinter
from zraft.cli.durations import parse_duration_ms
from zraft.cli.errors import usage_error
from zraft.cli.guesses import equivalent
from zraft.cli.options import GLOBAL_FLAGS, CommandContext, GroupWithDefault, command, noun
from zraft.cli.output import Output
from zraft.cli.parameters import argument, option, switch
from zraft.cli.words import items
from zraft.cluster.logs.files import SUPERVISOR, LogFiles
from zraft.cluster.logs.follow import TraceRequests, follow_lines, wait_for_line
from zraft.cluster.logs.merge import Merger
from zraft.cluster.logs.search import Filters
from zraft.cluster.logs.story import PIPED_STORY, STORY
from zraft.cluster.logs.where import LEVELS, LOG_FIELDS, nearest, parse_where
from zraft.errors import ControlError, ZraftError, did_you_mean
from zraft.events.catalog import EVENTS
from zraft.text import printable
lazy from zraft.cluster.connect.targets import needs_roles
lazy from zraft.cluster.connect.targets import select as select_nodes
lazy from zraft.cluster.control import Cluster
lazy from zraft.cluster.logs.remote import open_logs

STORY_EXAMPLE = "zraft logs --story --json | jq -c '{node, event, term}'"


class TailByDefault(GroupWithDefault):
    """The `logs` group, whose default verb is `tail`."""

    default_verb = "tail"

    def with_verb(self, args: list[str]) -> list[str]:
        """Add `tail`, unless the first argument is meant as a verb, or `logs` is to give help."""
        own = self.commands[self.default_verb].params
        given = [*items(args, [*own, *GLOBAL_FLAGS])]
        word = next((one.words[0] for one in given if not one.flag), None)
        if word is not None:
            is_tail = not (
                did_you_mean(word, [*self.commands, "help"]) or equivalent(["logs", word])
            )
        elif {"-h", "--help"}.intersection(args):
            is_tail = any(one.parameter in own for one in given)
        else:
            is_tail = bool(args) or sys.stdout.isatty()
        return [self.default_verb, *args] if is_tail else args


app = noun(
    "logs",
    "Read the logs of all nodes and the supervisor, merged in order. The default command is tail.",
    ["zraft logs", "zraft logs -f n1", "zraft logs tail leader -l info", STORY_EXAMPLE],
    TailByDefault,
)

MAX_STORY_ROWS = 1_000  # for --since
_OF_REPLICATION = ("rpc.sent", "rpc.received", "entries.appended", "commit.advanced")
FOLDED = (*_OF_REPLICATION, "rpc.dropped")
"""The events that a node may fold, unless a viewer asks for them."""
SAMPLED = (*_OF_REPLICATION, "request.forwarded")
"""Those that it only samples under a steady load."""
DEFAULT_LINES = 40
POLL_MS = 100
PLAIN_TRACE_BYTES = 32 << 20
"""How much of the traces `logs tail` searches if no option asks for particular lines."""
WAIT_TIMEOUT_MS = 30_000

Processes = Annotated[
    list[str] | None,
    argument("[TARGET]...", "Nodes by name or role, or supervisor (default: all)."),
]
Level = Annotated[
    str | None,
    option(
        "LEVEL",
        "Lowest level: debug or trace (with messages), info, warning, error.",
        names="--level -l",
    ),
]
Where = Annotated[str | None, option("EXPR", 'Condition on the fields, e.g. role == "leader".')]


class NotSeen(ZraftError):
    """The expected event did not happen in time."""

    code = "not_seen"
    exit_code = 6


@command(
    app,
    "logs tail",
    examples=[
        "zraft logs tail",
        "zraft logs tail -f",
        STORY_EXAMPLE,
        "zraft logs tail -l debug",
        "zraft logs tail n1 n5 -e 'election.*,vote.*' --term 2 --since 30s",
        "zraft logs tail -f -e election.won --where 'not pre_vote' --json",
    ],
    groups={
        "How much": "--lines --follow --story",
        "Filters": "--level --event --not-event --term --since --where --heartbeats",
    },
)
def tail(
    run: CommandContext,
    targets: Processes = None,
    follow: bool = switch("Keep printing new lines, also of restarted and new nodes.", names="-f"),
    lines: int | None = option("N", "Show the last N lines (default: 40).", names="-n", min=0),
    level: Level = None,
    event: list[str] | None = option(
        "GLOBS", "Show only these events, e.g. 'election.*'.", names="-e"
    ),
    not_event: list[str] | None = option("GLOBS", "Hide these events."),
    term: int | None = option("N", "Show only lines of this term.", min=0),
    since: str | None = option("TIME", "Show only lines from the last 30s, 5m …"),
    where: Where = None,
    heartbeats: bool = switch("Show heartbeats, too; with -f, every one."),
    story: bool = switch("Show the main events, also with a target, --json or --field."),
) -> None:
    """Show who died, who voted, who leads, what was committed, and what went wrong.

    With a target, a filter, --json or --field, print every line that matches instead, in order. A
    line about a received message never comes before the line about sending it. In a pipe, -n and -f
    add the other events of level info and above. --since alone is a filter only in a pipe.

    --story --json prints the events that a terminal shows, each as its node has logged it.
    """
    is_filtered = any((level, event, not_event, term is not None, where, heartbeats))
    if story and is_filtered:
        raise ControlError(
            "--story takes no filter but --since",
            why="the story chooses its own events",
            try_="leave out --story, or filter the output of --story --json with jq",
        )
    is_chosen = is_filtered or bool(targets)
    is_chosen |= since is not None and not run.out.is_terminal
    level = "trace" if level is None else level
    if level not in LEVELS:
        raise usage_error(f'--level: no level "{printable(level)}"', LEVELS, level)
    _check_field(run)
    since_ns = None if since is None else _ago_ns(since)
    filters = Filters(
        level,
        _globs(event, "-e"),
        _globs(not_event, "--not-event"),
        term,
        since_ns,
        None if where is None else parse_where(where, LOG_FIELDS),
    )
    names = run.cluster_file().names
    nodes = _chosen(run, targets or [], names)
    files = open_files(run, nodes)
    if story or (not is_chosen and not run.out.machine and run.out.mode != "plain"):
        is_piped = not (story or run.out.is_terminal)
        teller = StoryPrinter(
            run.out,
            width=name_width(names),
            story=PIPED_STORY if is_piped else STORY,
            # With -n or -f, a pipe leads to `grep` or to a file rather than to a person.
            with_info=is_piped and (lines is not None or follow),
        )
        with closing(files):
            _tell_story(run, files, lines, teller, since_ns, follow=follow)
        return
    printer = LogPrinter(run.out, filters, heartbeats=heartbeats, width=name_width(names))
    count = DEFAULT_LINES if lines is None and since is None else lines
    is_plain = lines is None and filters == Filters(level)
    merger = Merger(files.window_ns) if follow else None
    with closing(files):
        wants_routine = follow and _wants_any(filters, SAMPLED)
        traces = _traces(run, wanted=heartbeats or wants_routine, folds=not heartbeats)
        if traces.renew() and not follow:
            clock.pause(traces.WRITTEN_MS)
        limit_bytes = PLAIN_TRACE_BYTES if is_plain else None
        matches = printer.show_last(files, count, merger=merger, trace_limit_bytes=limit_bytes)
        if merger is None:
            printer.fold()
        if matches.searched_from is not None:
            run.out.warning(
                f"traces before {time_of(matches.searched_from)} were not searched and may hold"
                f" more lines; to search them all, add -n {DEFAULT_LINES}"
            )
        report_gaps(run, files)
        if merger is not None:
            for new in follow_lines(files, merger, traces, _polls(run.out)):
                printer.follow(new)
                report_gaps(run, files)


def _tell_story(
    run: CommandContext,
    files: LogFiles,
    lines: int | None,
    printer: StoryPrinter,
    since_ns: int | None,
    *,
    follow: bool,
) -> None:
    most = DEFAULT_LINES if since_ns is None else MAX_STORY_ROWS
    rows, window_ns = most if lines is None else lines, files.window_ns if follow else None
    traces = _traces(run, wanted=follow, folds=True)
    traces.renew()
    merger = printer.show_last(
        files, rows, window_ns=window_ns, trace_limit_bytes=PLAIN_TRACE_BYTES, since_ns=since_ns
    )
    report_gaps(run, files)
    if merger is not None:
        for new in follow_lines(files, merger, traces, _polls(run.out)):
            printer.follow(new)
            report_gaps(run, files)


def _traces(run: CommandContext, *, wanted: bool, folds: bool) -> TraceRequests:
    mode = run.cluster_file().settings.get("logging", {}).get("trace", "auto")
    wanted &= mode == "auto"  # the other modes are fixed
    return TraceRequests(run.cluster, run.environ, wanted=wanted, folds=folds)


def report_gaps(run: CommandContext, files: LogFiles) -> None:
    """Warn about files that lost lines before this command read them."""
    if gaps := files.take_gaps():
        run.out.warning(
            f"lines of {printable(', '.join(gaps))} are missing: they were deleted by rotation, "
            "or their host stopped responding, before they were read"
        )


def open_files(run: CommandContext, nodes: list[str] | None) -> LogFiles:
    """Return the log files of all hosts. Report hosts that stop or resume responding."""
    if not run.cluster_file().elsewhere:
        return LogFiles(run.directory, nodes)

    def report(host: str, silent: bool) -> None:
        what = "is silent; its lines follow once it is back" if silent else "is back"
        run.out.stdout.flush()
        run.out.message(run.out.paint_err(f"── {host} {what} ──", "yellow"))

    return open_logs(Cluster.open(run.cluster, run.environ), nodes, report)


def _polls(out: Output) -> Iterator[None]:
    """Yield whenever it is time to poll for new lines, until stdout is closed."""
    reader_gone = _reader_gone(out)
    while not reader_gone.poll(POLL_MS):
        yield


@command(
    app,
    "logs wait",
    examples=[
        "zraft logs wait election.won --where 'not pre_vote' --timeout 5s",
        "zraft logs wait 'role.*' leader --where 'role == \"leader\" and term > 3'",
        "zraft logs wait process.exited supervisor --since 1m --json",
    ],
)
def wait(
    run: CommandContext,
    event: str = argument(
        "EVENT", "The event, e.g. election.won, or patterns: 'election.*,vote.*'."
    ),
    targets: Processes = None,
    where: Where = None,
    term: int | None = option("N", "Accept the event only in this term.", min=0),
    since: str | None = option("TIME", "Accept an event from the last 30s, 5m …, too."),
) -> None:
    """Wait until an event happens, and print it. Exit 6 if it does not happen in time."""
    _check_field(run)
    since_ns = clock.monotonic_ns() if since is None else _ago_ns(since)
    condition = None if where is None else parse_where(where, LOG_FIELDS)
    filters = Filters("trace", _globs([event], "EVENT"), (), term, since_ns, condition)
    names = run.cluster_file().names
    files = open_files(run, _chosen(run, targets or [], names))
    timeout_ms = run.timeout_ms(WAIT_TIMEOUT_MS)
    reader_gone = _reader_gone(run.out)

    folds = not _wants_any(filters, FOLDED)
    traces = _traces(run, wanted=_wants_any(filters, SAMPLED) or not folds, folds=folds)
    traces.renew()

    def pause() -> None:
        traces.renew()
        if reader_gone.poll(POLL_MS):
            raise BrokenPipeError

    with closing(files), run.out.working(f"waiting for {event}"):
        line = wait_for_line(files, filters, timeout_ms, pause)
    report_gaps(run, files)
    if line is None:
        start = "this command started" if since is None else f"{since} before it started"
        raise NotSeen(
            f"{event} did not happen within {timeout_ms / 1000:g}s",
            why=f"no line of {', '.join(targets or ['any process'])} matches since {start}",
            try_=suggest("logs tail -l info") + ", or --since 1m if the event was earlier",
        )
    LogPrinter(run.out, filters, heartbeats=True, width=name_width(names)).show([line])


def _wants_any(filters: Filters, events: Sequence[str]) -> bool:
    return any(filters.wants_event(event, "debug") for event in events)


def _ago_ns(text: str) -> int:
    return clock.monotonic_ns() - parse_duration_ms(text, "--since") * 1_000_000


def _reader_gone(out: Output) -> select.poll:
    """Return an object whose `poll` reports that the reader of stdout has gone."""
    gone = select.poll()
    with suppress(OSError):  # it has no descriptor
        gone.register(out.stdout, 0)  # POLLERR needs no flag; it means that the pipe is closed
    return gone


def _chosen(run: CommandContext, targets: list[str], names: Sequence[str]) -> list[str] | None:
    """Return the names of the directories to read; None for all. Only roles need a query."""
    if not targets or targets == ["all"]:
        return None
    parts = [part for word in targets for part in word.split(",") if part]
    extra = [part for part in parts if part == SUPERVISOR]
    words = [part for part in parts if part != SUPERVISOR]
    if not words:
        return extra
    if not needs_roles(words, names):
        return [name for name in names if name in {word.strip() for word in words}] + extra
    chosen = select_nodes(Cluster.open(run.cluster, run.environ), words, seed=None).names
    run.out.message(f"{', '.join(words)}: {', '.join(chosen) or 'no node'}")
    return chosen + extra


def _check_field(run: CommandContext) -> None:
    """Refuse a `--field` that no line has: it would print only empty lines."""
    name = run.out.field
    if name is not None and name not in LOG_FIELDS:
        what = f'--field: no line has a field "{printable(name)}"'
        raise ControlError(what, try_=nearest(name, LOG_FIELDS, "fields"))


def _globs(given: Sequence[str] | None, flag: str) -> tuple[str, ...]:
    """Return the globs of an option; one that no event can match is a typo."""
    globs = tuple(part.strip() for text in given or () for part in text.split(",") if part.strip())
    known: list[str] = [*EVENTS, "stderr"]
    for glob in globs:
        if not any(fnmatch.fnmatchcase(name, glob) for name in known):
            what = f'{flag}: no event matches "{printable(glob)}"'
            raise ControlError(what, try_=nearest(glob, known, "events"))
    return globs
