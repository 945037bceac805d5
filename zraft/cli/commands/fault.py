"""`zraft fault`: inject network faults between nodes, and crash nodes at chosen points.

Faults act inside the nodes' transport, not in the kernel: no root, and nothing else on this machine
is touched. They cannot show what tcp itself would do (retransmission, reset connections). A fault
is held by the supervisor, has an id, and stays until it is healed or its time is up.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Annotated, Any

import typer

from zraft.cli.durations import format_ms, parse_duration_ms
from zraft.cli.errors import EXIT_OK
from zraft.cli.options import Run, command, noun
from zraft.cli.output import join_and, plural
from zraft.cli.render.faults import (
    explain,
    fault_document,
    hits,
    params,
    parse_kind,
    parse_links,
    parse_messages,
    parse_ms,
    parse_rate,
    where,
)
from zraft.cli.targets import ExpectTerm, ResolvedTargets, Seed, Targets, resolve_targets
from zraft.cluster.faults import CLI, FaultView
from zraft.cluster.targets import resolve
from zraft.errors import ControlError, NotRunning, Unavailable
from zraft.faults.kinds import KINDS, ProbabilisticFault
from zraft.protocol.node import CrashAt, FaultKind, Heal

app = noun(
    "fault",
    "Inject network faults between nodes, crash nodes at chosen points, and heal the network.",
    [
        "zraft fault partition n1,n2",
        "zraft fault isolate leader --for 10s",
        "zraft fault drop --link leader:followers --rate 30%",
        "zraft fault heal --all",
    ],
)

SCHEMA = "zraft.faults/1"
SILENT_HOSTS = "the supervisors there do not answer"
COLUMNS = ("ID", "KIND", "WHERE", "PARAMS", "BY", "AGE", "LEFT", "HITS")

For = Annotated[
    str | None,
    typer.Option("--for", metavar="TIME", help="Heal the fault after this time, e.g. 10s."),
]
Links = Annotated[
    list[str] | None,
    typer.Option(
        "--link", metavar="FROM:TO", help="Links: n1:n2 · leader:followers · '*:n3' · '*'."
    ),
]
Rate = Annotated[
    str, typer.Option("--rate", metavar="RATE", help="Share of the messages, e.g. 30% or 0.3.")
]
Rpc = Annotated[
    str | None,
    typer.Option("--rpc", metavar="NAME", help="Only this RPC: append, vote or snapshot."),
]
Kind = Annotated[
    str | None,
    typer.Option("--kind", metavar="KIND", help="Only requests (request) or responses (reply)."),
]


def resolve_running(
    run: Run, targets: Sequence[str], expect_term: int | None, seed: int | None
) -> ResolvedTargets:
    """Resolve targets. Raise NotRunning if no node is running."""
    goal = resolve_targets(run, targets, expect_term, seed)
    if not any(node.alive for node in goal.nodes):
        raise NotRunning(
            f'no node of cluster "{run.cluster}" is running', try_=f"zraft cluster up{run.suffix}"
        )
    return goal


def report_fault(run: Run, goal: ResolvedTargets, fault: FaultView, what: str, target: str) -> int:
    """Report the fault and what it means for the cluster."""
    words = explain(fault, goal.nodes, goal.leader, goal.cluster.file.settings.get("timing", {}))
    document = {
        "schema": SCHEMA,
        "ok": not (fault.missed or fault.silent),
        "action": fault.kind,
        "id": fault.id,
        "target": target,
        "resolved": goal.names or [f"{one}:{other}" for one, other in fault.links],
        "for_ms": None if fault.left_ms is None else fault.age_ms + fault.left_ms,
        "old": {"leader": goal.leader, "term": goal.term},
        "note": "; ".join(words),
        "replaced": fault.replaced,
        "missed": fault.missed,
        "silent": fault.silent,
        "faults": [fault_document(fault)],
    }

    def human() -> None:
        run.out.line(f"{fault.id} {what}   heal: zraft fault heal {fault.id}{run.suffix}")
        for line in words:
            run.out.line(f"  note: {line}")
        if fault.replaced:
            run.out.line(f"  replaces {join_and(fault.replaced)}; to keep both, use --add")
        if fault.missed:
            run.out.line(
                f"  {join_and(fault.missed)} did not answer; the fault applies as soon as they do"
            )
        if fault.silent:
            run.out.line(f"  not in force on {join_and(fault.silent)}: {SILENT_HOSTS}")

    run.out.result(document, human)
    return EXIT_OK


def lasting(for_ms: int | None) -> str:
    """Return how long a fault lasts, as text."""
    return "until healed" if for_ms is None else f"for {format_ms(for_ms)}"


def for_ms_of(text: str | None) -> int | None:
    """Return `--for` in milliseconds."""
    return None if text is None else parse_duration_ms(text, "--for")


# --------------------------------------------------------------------------------------- cut links


@command(
    app,
    "fault partition",
    examples=[
        "zraft fault partition n1,n2",
        "zraft fault partition n1,n2 n3,n4 --for 30s",
        "zraft fault partition leader+1",
    ],
)
def partition(
    run: Run,
    groups: Annotated[
        list[str],
        typer.Argument(
            metavar="GROUP...",
            help="Nodes of a group: n1,n2. The remaining nodes form another group.",
        ),
    ],
    undo_after: For = None,
    add: Annotated[bool, typer.Option("--add", help="Keep existing partitions, too.")] = False,
    expect_term: ExpectTerm = None,
    seed: Seed = None,
) -> int:
    """Split the network into groups that cannot reach each other.

    This replaces an earlier partition, unless you pass --add.
    """
    for_ms = for_ms_of(undo_after)
    goal = resolve_running(run, ["all"], expect_term, seed)
    rng = random.Random(seed)
    parts = [resolve([group], goal.nodes, rng) for group in groups]
    goal = goal._replace(names=[name for part in parts for name in part])
    fault = goal.cluster.faults.partition(parts, for_ms=for_ms, owner=CLI, add=add)
    shown = " | ".join("{" + ",".join(group) + "}" for group in fault.groups)
    return report_fault(run, goal, fault, f"partition {shown} {lasting(for_ms)}", " ".join(groups))


@command(
    app,
    "fault isolate",
    examples=["zraft fault isolate leader --for 10s", "zraft fault isolate n1"],
)
def isolate(
    run: Run,
    targets: Targets,
    undo_after: For = None,
    expect_term: ExpectTerm = None,
    seed: Seed = None,
) -> int:
    """Cut nodes off from all other nodes. Clients still reach them."""
    for_ms = for_ms_of(undo_after)
    goal = resolve_running(run, targets, expect_term, seed)
    if not goal.names:
        raise ControlError(f'nothing to isolate: "{goal.target}" matches no node right now')
    fault = goal.cluster.faults.isolate(goal.names, for_ms=for_ms, owner=CLI)
    names = [
        f"{name} ({goal.described(name)})" if goal.described(name) else name for name in goal.names
    ]
    return report_fault(
        run, goal, fault, f"isolated {join_and(names)} {lasting(for_ms)}", goal.target
    )


@command(
    app,
    "fault one-way",
    examples=["zraft fault one-way --from n2 --to all", "zraft fault one-way --link leader:n3"],
)
def one_way(
    run: Run,
    from_: Annotated[
        str | None, typer.Option("--from", metavar="TARGET", help="Drop what these nodes send …")
    ] = None,
    to: Annotated[
        str | None, typer.Option("--to", metavar="TARGET", help="… to these nodes.")
    ] = None,
    link: Links = None,
    undo_after: For = None,
    expect_term: ExpectTerm = None,
    seed: Seed = None,
) -> int:
    """Cut links in one direction: FROM cannot reach TO, but TO still reaches FROM."""
    if (from_ is None) != (to is None) or (from_ is None) == (not link):
        raise ControlError(
            "no direction given",
            why="this command needs either --from and --to, or --link",
            try_="zraft fault one-way --from n2 --to all",
        )
    for_ms = for_ms_of(undo_after)
    goal = resolve_running(run, ["all"], expect_term, seed)._replace(names=[])
    words = link or [f"{from_}:{to}"]
    links = parse_links(words, goal.nodes, random.Random(seed))
    fault = goal.cluster.faults.one_way_links(links, for_ms=for_ms, owner=CLI)
    return report_fault(
        run, goal, fault, f"one-way {where(fault)} {lasting(for_ms)}", " ".join(words)
    )


# --------------------------------------------------------------------------------------- bad links


def _bad(
    run: Run,
    kind: FaultKind,
    link: list[str] | None,
    rate: str,
    chosen: Sequence[str],
    undo_after: str | None,
    seed: int | None,
    **more: Any,
) -> int:
    """Run drop, delay, duplicate, reorder or corrupt."""
    for_ms, part = for_ms_of(undo_after), parse_rate(rate)
    if not link:
        raise ControlError(
            "no links given",
            why="this command needs --link FROM:TO",
            try_=(f"zraft fault {kind} --link n1:n2", f"zraft fault {kind} --link '*'"),
        )
    goal = resolve_running(run, ["all"], None, seed)._replace(names=[])
    links = parse_links(link, goal.nodes, random.Random(seed))
    more |= {"rate": part, "messages": chosen, "seed": seed or 0, "for_ms": for_ms}
    fault = goal.cluster.faults.put(kind, links, owner=CLI, **more)
    numbers = params(fault)
    return report_fault(
        run, goal, fault, f"{kind} {where(fault)} {numbers} {lasting(for_ms)}", " ".join(link)
    )


@command(
    app,
    "fault delay",
    examples=[
        "zraft fault delay --link '*' --ms 200 --jitter 50 --dist normal",
        "zraft fault delay --link leader:n3 --ms 80 --for 1m",
    ],
)
def delay(
    run: Run,
    ms: Annotated[str, typer.Option("--ms", metavar="N", help="Delay in milliseconds, e.g. 200.")],
    jitter: Annotated[
        str, typer.Option("--jitter", metavar="N", help="Vary the delay by up to N milliseconds.")
    ] = "0",
    dist: Annotated[
        str,
        typer.Option(
            "--dist",
            metavar="NAME",
            help="Distribution: uniform, or normal with the jitter as deviation.",
        ),
    ] = "uniform",
    rate: Rate = "100%",
    link: Links = None,
    rpc: Rpc = None,
    kind: Kind = None,
    undo_after: For = None,
    seed: Seed = None,
) -> int:
    """Delay messages on some links."""
    if dist not in {"uniform", "normal"}:
        raise ControlError(
            f'--dist: no distribution "{dist}"', why="possible values: uniform, normal"
        )
    chosen = parse_messages(rpc, kind)
    return _bad(
        run,
        "delay",
        link,
        rate,
        chosen,
        undo_after,
        seed,
        delay_ms=parse_ms(ms, "--ms"),
        jitter_ms=parse_ms(jitter, "--jitter"),
        normal=dist == "normal",
    )


def _register(name: FaultKind, kind: type[ProbabilisticFault]) -> None:
    """Register a verb that affects a share of the messages."""

    def verb(
        run: Run,
        rate: Rate,
        link: Links = None,
        rpc: Rpc = None,
        kind_: Kind = None,
        undo_after: For = None,
        seed: Seed = None,
    ) -> int:
        return _bad(run, name, link, rate, parse_messages(rpc, kind_), undo_after, seed)

    verb.__doc__ = kind.summary
    example = f"zraft fault {name} --link {kind.example}"
    command(app, f"fault {name}", examples=[example])(verb)


for _name, _kind in KINDS.items():
    if not _kind.options:  # kinds with options have their own function
        _register(_name, _kind)


# ------------------------------------------------------------------------------------- list, heal


@command(app, "fault list", examples=["zraft fault list", "zraft fault list --json"])
def list_(run: Run) -> int:
    """List the active faults and how many messages each has hit."""
    from zraft.cluster.control import Cluster

    faults = Cluster.open(run.cluster, run.environ).faults.list()
    document = {"schema": SCHEMA, "ok": True, "faults": [fault_document(f) for f in faults]}
    rows = [
        [
            fault.id,
            fault.kind,
            where(fault),
            params(fault),
            fault.by,
            format_ms(fault.age_ms),
            "∞" if fault.left_ms is None else format_ms(fault.left_ms),
            hits(fault),
        ]
        for fault in faults
    ]

    def human() -> None:
        if rows or run.out.mode == "plain":
            run.out.table(COLUMNS, rows)
        else:
            run.out.message("no active faults")

    run.out.result(document, human)
    return EXIT_OK


@command(
    app,
    "fault heal",
    examples=["zraft fault heal f1", "zraft fault heal --all", "zraft fault heal --kind delay"],
)
def heal(
    run: Run,
    ids: Annotated[
        list[str] | None, typer.Argument(metavar="[ID]...", help="Ids of the faults, e.g. f1 f2.")
    ] = None,
    everything: Annotated[bool, typer.Option("--all", help="Heal all faults.")] = False,
    kind: Annotated[
        str | None,
        typer.Option("--kind", metavar="KIND", help="Heal all faults of one kind, e.g. delay."),
    ] = None,
) -> int:
    """Heal faults by id, by kind, or all of them."""
    from zraft.cluster.control import Cluster

    if [bool(ids), everything, kind is not None].count(True) != 1:
        raise ControlError(
            "no faults given",
            why="this command needs either ids, --kind or --all",
            try_=("zraft fault heal f1", "zraft fault heal --all"),
        )
    cluster = Cluster.open(run.cluster, run.environ)
    wanted = [part for word in ids or [] for part in word.split(",") if part]
    healed = cluster.faults.heal(*wanted, kind=parse_kind(kind))
    if everything:
        healed += heal_own(cluster)
    missed = healed[0].missed if healed else []
    silent = healed[0].silent if healed else []
    document = {
        "schema": SCHEMA,
        "ok": not (missed or silent),
        "action": "heal",
        "healed": [fault.id for fault in healed],
        "missed": missed,
        "silent": silent,
        "faults": [fault_document(fault) for fault in cluster.faults.list()],
    }

    def human() -> None:
        if not healed:
            run.out.line("nothing to heal: no such fault is active")
        for fault in healed:
            run.out.line(f"healed {fault.id} {fault.kind} {where(fault)} ({hits(fault)})")

    run.out.result(document, human)
    if silent:
        raise Unavailable(
            f"{join_and(silent)} may keep it: {SILENT_HOSTS}",
            try_=f"zraft cluster status{run.suffix}, then the same command again",
        )
    if missed:
        raise ControlError(
            f"{join_and(missed)} did not answer and may keep the fault a little longer",
            try_=f"zraft cluster status{run.suffix}",
        )
    return EXIT_OK


def heal_own(cluster: Any) -> list[FaultView]:
    """Heal faults that were set on nodes directly, bypassing the supervisor; return them."""
    from zraft.cluster.faults import faults_of

    statuses = cluster.statuses()
    own = [fault for fault in faults_of(statuses) if fault.by == "control"]
    names = [name for name, status in statuses.items() if status is not None and status.faults]
    if own:
        cluster.ask_all(names, Heal())
    return own


# ------------------------------------------------------------------------------------ crash points


@command(
    app,
    "fault crash-at",
    examples=["zraft fault crash-at n3 wal.batch.written", "zraft fault crash-at --list"],
)
def crash_at(
    run: Run,
    words: Annotated[
        list[str] | None,
        typer.Argument(metavar="TARGET [POINT]", help="The nodes to crash, and the point."),
    ] = None,
    point: Annotated[
        str | None,
        typer.Option(
            "--point", metavar="POINT", help="The point, if you do not pass it as an argument."
        ),
    ] = None,
    listing: Annotated[bool, typer.Option("--list", help="List all crash points.")] = False,
    expect_term: ExpectTerm = None,
    seed: Seed = None,
) -> int:
    """Crash nodes with SIGKILL when they next reach a chosen point in the code."""
    if listing:
        return crash_points(run)
    given = list(words or [])
    if point is None and len(given) == 2:
        point = given.pop()
    if point is None or len(given) != 1:
        raise ControlError(
            "no target or no point given",
            why="this command needs both",
            try_=("zraft fault crash-at n3 wal.batch.written", "zraft fault crash-at --list"),
        )
    goal = resolve_running(run, given, expect_term, seed)
    for name in goal.names:
        goal.cluster.ask(name, CrashAt(point))
    document = {
        "schema": "zraft.fault.crash/1",
        "ok": True,
        "action": "crash-at",
        "target": goal.target,
        "resolved": goal.names,
        "point": point,
    }

    def human() -> None:
        from zraft.faults.crashpoints import POINTS

        run.out.line(f"{join_and(goal.names)} will crash at {point}: {POINTS.get(point, '')}")
        run.out.line(
            "  note: this works like kill -9; the supervisor restarts the node without the point"
        )

    run.out.result(document, human)
    return EXIT_OK


@command(app, "fault crash-points", examples=["zraft fault crash-points"])
def crash_points(run: Run) -> int:
    """List the points where you can crash a node."""
    from zraft.faults.crashpoints import POINTS

    document = {
        "schema": "zraft.fault.crash-points/1",
        "ok": True,
        "points": [{"name": name, "meaning": text} for name, text in POINTS.items()],
    }

    def human() -> None:
        run.out.table(("POINT", "MEANING"), [[name, text] for name, text in POINTS.items()])
        if run.out.mode != "plain":
            run.out.line(f"{plural(len(POINTS), 'point')}; use one: zraft fault crash-at n3 POINT")

    run.out.result(document, human)
    return EXIT_OK
