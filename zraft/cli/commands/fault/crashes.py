"""`zraft fault crash-at` and `zraft fault crash-points`."""

from zraft.advice import suggest
from zraft.cli.commands.fault.group import app, resolve_running
from zraft.cli.options import CommandContext, command
from zraft.cli.output import join_and, plural
from zraft.cli.parameters import argument, option, switch
from zraft.cli.targets import ExpectTerm, Seed
from zraft.errors import ControlError
from zraft.faults.crashpoints import POINTS
from zraft.protocol.node import CrashAt
from zraft.protocol.results import Result


class Armed(Result, tag="zraft.fault.crash/1", kw_only=True):
    """The nodes that will crash at a point."""

    action: str = "crash-at"
    target: str
    resolved: list[str]
    point: str


class CrashPoints(Result, tag="zraft.fault.crash-points/1"):
    """The `name` and the `meaning` of each point."""

    points: list[dict[str, str]]


@command(
    app,
    "fault crash-at",
    examples=["zraft fault crash-at n3 wal.batch.written", "zraft fault crash-at --list"],
)
def crash_at(
    run: CommandContext,
    words: list[str] | None = argument(
        "TARGET [POINT]", "The nodes to crash, and the point.", default=None
    ),
    point: str | None = option("POINT", "The point, if you do not pass it as an argument."),
    listing: bool = switch("List all crash points.", names="--list"),
    expect_term: ExpectTerm = None,
    seed: Seed = None,
) -> None:
    """Crash nodes with SIGKILL when they next reach a chosen point in the code."""
    if listing:
        crash_points(run)
        return
    given = list(words or [])
    if point is None and len(given) == 2:
        point = given.pop()
    if point is None or len(given) != 1:
        raise ControlError(
            "no target or no point given",
            why="this command needs both",
            try_=(suggest("fault crash-at n3 wal.batch.written"), suggest("fault crash-at --list")),
        )
    goal = resolve_running(run, given, expect_term, seed)
    for name in goal.names:
        goal.cluster.ask(name, CrashAt(point))

    def human() -> None:
        run.out.line(f"{join_and(goal.names)} will crash at {point}: {POINTS.get(point, '')}")
        run.out.line(
            "  note: this works like kill -9; the supervisor restarts the node without the point"
        )

    run.out.result(Armed(target=goal.target, resolved=goal.names, point=point), human)


@command(app, "fault crash-points", examples=["zraft fault crash-points"])
def crash_points(run: CommandContext) -> None:
    """List the points where you can crash a node."""
    result = CrashPoints([{"name": name, "meaning": text} for name, text in POINTS.items()])

    def human() -> None:
        run.out.table(("POINT", "MEANING"), [[name, text] for name, text in POINTS.items()])
        if run.out.mode != "plain":
            run.out.line(
                f"{plural(len(POINTS), 'point')}; use one: " + suggest("fault crash-at n3 POINT")
            )

    run.out.result(result, human)
