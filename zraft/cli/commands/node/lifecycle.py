"""`zraft node`: kill, stop, start and pause the processes of nodes, and measure failovers.

Membership is in `zraft.cli.commands.node.membership`, leadership in
`zraft.cli.commands.node.leadership`. `--wait` measures the time from the signal to the new leader's
first pre-vote, to its leadership, and to the next accepted write, all on CLOCK_MONOTONIC.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Annotated, Any

import msgspec
import typer

from zraft import clock
from zraft.advice import suggest
from zraft.cli.durations import format_ms, parse_duration_ms
from zraft.cli.errors import EXIT_OK
from zraft.cli.options import CommandContext, command, noun
from zraft.cli.targets import ExpectTerm, ResolvedTargets, Seed, Targets, resolve_targets
from zraft.cluster.connect.targets import electorate_of
from zraft.cluster.health.quorum import count_text
from zraft.errors import ControlError, Unavailable, ZraftError
from zraft.transport.deadlines import IdleTimeout

if TYPE_CHECKING:
    from zraft.cluster.restart.catchup import CatchUpResult
    from zraft.protocol.supervisor import Action, ActionResult, Progress

app = noun(
    "node",
    "Kill, stop, start, pause, add and remove nodes. Name them, or use a role such as leader.",
    [
        "zraft node kill leader --wait",
        "zraft node start down",
        "zraft node add",
        "zraft node pause n2,n3 --for 3s",
    ],
)

ACTION_TIMEOUT_MS = IdleTimeout(30_000)
FAILOVER_TIMEOUT_MS = 10_000
CAUGHT_UP_TIMEOUT_MS = IdleTimeout(10_000)

Wait = Annotated[
    bool, typer.Option("--wait", help="Wait for the failover and report how long it took.")
]
For = Annotated[
    str | None,
    typer.Option("--for", metavar="TIME", help="Undo this after the given time, e.g. 3s."),
]


def raise_failures(results: Sequence[ActionResult]) -> None:
    """Raise the first failure of an action, if any, with its own error code and exit code."""
    failed = [result for result in results if result.failure is not None]
    if not failed:
        return
    failure = failed[0].failure
    assert failure is not None
    others = [result.name for result in failed[1:]]
    why = failure.why + (f"; {', '.join(others)} failed too" if others else "")
    name = failed[0].name
    what = failure.message if failure.message.startswith(name) else f"{name}: {failure.message}"
    error = ZraftError(what, why=why, try_=failure.steps)
    error.code = failure.code  # type: ignore[misc]  # the node's own code, passed on
    error.exit_code = failure.exit_code  # type: ignore[misc]  # likewise
    raise error


# ---------------------------------------------------------------------------------------- list


@command(app, "node list", examples=["zraft node list", "zraft node list -o wide"])
def list_(run: CommandContext) -> int:
    """List the nodes with their state, and why one is down."""
    from zraft.cli.shared.status import observe, print_nodes
    from zraft.cluster.control import Cluster

    cluster = Cluster.open(run.cluster, run.environ)
    status = observe(cluster, run.timeout_ms(1_000))
    document = {
        "schema": "zraft.node.list/1",
        "ok": True,
        "cluster": run.cluster,
        "leader": status.leader,
        "term": status.term,
        "nodes": msgspec.to_builtins(status.nodes),
    }
    run.out.result(document, lambda: print_nodes(status.nodes, run.out))
    return EXIT_OK


# ------------------------------------------------------------------- kill, stop, pause: break it


@command(
    app,
    "node kill",
    examples=[
        "zraft node kill leader --wait",
        "zraft node kill random:2 --seed 7",
        "zraft node kill leader --expect-term 4 --for 3s",
        "zraft node kill all --power-cut",
    ],
)
def kill(
    run: CommandContext,
    targets: Targets,
    wait: Wait = False,
    signal: Annotated[
        str | None,
        typer.Option("--signal", metavar="NAME", help="Signal to send (default: SIGKILL)."),
    ] = None,
    power_cut: Annotated[
        bool,
        typer.Option("--power-cut", help="Also lose, reorder or tear the writes not yet synced."),
    ] = False,
    undo_after: For = None,
    expect_term: ExpectTerm = None,
    seed: Seed = None,
) -> int:
    """Kill nodes with SIGKILL. They stay down until you start them."""
    if power_cut and signal is not None:
        raise ControlError("--power-cut and --signal exclude each other", try_="one of them")
    goal = resolve_targets(run, targets, expect_term, seed)
    cut_seed = (seed or 0) if power_cut else None
    return _break(run, "kill", goal, wait, undo_after, signal=signal, cut_seed=cut_seed)


@command(
    app,
    "node stop",
    examples=["zraft node stop n3", "zraft node stop leader --wait"],
)
def stop(
    run: CommandContext,
    targets: Targets,
    wait: Wait = False,
    undo_after: For = None,
    expect_term: ExpectTerm = None,
    seed: Seed = None,
) -> int:
    """Stop nodes gracefully. A leader hands over first. Nodes stay down until you start them."""
    return _break(run, "stop", resolve_targets(run, targets, expect_term, seed), wait, undo_after)


@command(app, "node pause", examples=["zraft node pause leader --for 3s", "zraft node pause n2"])
def pause(
    run: CommandContext,
    targets: Targets,
    wait: Wait = False,
    undo_after: For = None,
    expect_term: ExpectTerm = None,
    seed: Seed = None,
) -> int:
    """Pause nodes with SIGSTOP, as if their machines hung. Continue them with node resume."""
    return _break(run, "pause", resolve_targets(run, targets, expect_term, seed), wait, undo_after)


def _break(
    run: CommandContext,
    action: Action,
    goal: ResolvedTargets,
    wait: bool,
    undo_after: str | None,
    signal: str | None = None,
    cut_seed: int | None = None,
) -> int:
    """Kill, stop or pause nodes; with `wait`, measure the time until a write is accepted.

    With a `cut_seed`, the kill is a power cut; 0 is a random seed.
    """
    from zraft.cluster.faults.faults import CLI
    from zraft.cluster.members.failover import WriteProbe, failover_timings

    for_ms = None if undo_after is None else parse_duration_ms(undo_after, "--for")
    timeout_ms = run.timeout_ms(ACTION_TIMEOUT_MS)
    survivors = [node.name for node in goal.nodes if node.up and node.name not in goal.names]
    document: dict[str, Any] = {}

    def act() -> Sequence[ActionResult]:
        if cut_seed is None or not goal.names:
            return _do(run, goal, action, for_ms, signal, timeout_ms)
        return goal.cluster.power_cut(goal.names, seed=cut_seed, for_ms=for_ms, owner=CLI)

    if wait and goal.names:
        with WriteProbe(goal.cluster, survivors) as probe:
            results = act()
            accepted = probe.first_accepted(run.timeout_ms(FAILOVER_TIMEOUT_MS))
        started_ns = min((r.mono_ns for r in results if r.mono_ns is not None), default=None)
        if started_ns is not None and accepted is not None:
            document = failover_timings(started_ns, accepted, goal.cluster.statuses())
            document["unavailable_at_most"] = action == "stop"  # probed only after the exit
    else:
        results = act()
        accepted = None
    document = {**action_document(action, goal, results, for_ms), **document}
    if cut_seed is not None:
        _add_losses(document, results)

    def human() -> None:
        for line in action_lines(action, goal, results, document, for_ms):
            run.out.paragraph(line)

    run.out.result(document, human)
    raise_failures(results)
    if wait and goal.names and accepted is None:
        tally = electorate_of(goal.nodes).tally(survivors)
        count = count_text(tally.have, len(tally.voters), len(goal.nodes))
        left = ", ".join(name for name in survivors if name in tally.voters)
        try_ = [suggest(f"node {_opposite(action)}", ",".join(goal.names))]
        if tally.margin >= 0:
            try_.insert(0, suggest("cluster status", note="it may only be slow"))
        raise Unavailable(
            "no node accepted a write afterwards",
            why=f"{count} are left ({left}); a quorum needs {tally.need}",
            try_=tuple(try_),
        )
    if wait is False and goal.leader in goal.names:
        run.out.hint("watch the failover: " + suggest("cluster status"))
    return EXIT_OK


def _add_losses(document: dict[str, Any], results: Sequence[ActionResult]) -> None:
    """Add what a power cut has lost to the document of its kill."""
    losses = [result.power_loss for result in results]
    document |= {"power_cut": True, "lost_bytes": sum(one.lost_bytes for one in losses if one)}
    for row, loss in zip(document["results"], losses, strict=True):
        row["power_loss"] = msgspec.to_builtins(loss)


def _do(
    run: CommandContext,
    goal: ResolvedTargets,
    action: Action,
    for_ms: int | None,
    signal: str | None,
    timeout_ms: int,
) -> list[ActionResult]:
    from zraft.cluster.lifecycle.environments import new_supervisor_warnings

    if not goal.names:
        return []
    if not all(map(goal.cluster.file.remote, goal.names)):
        for warning in new_supervisor_warnings(goal.cluster.directory, goal.cluster.file):
            run.out.early_warning(warning)
    if action in {"stop", "restart"}:
        from zraft.cluster.health.stops import stop_warning

        if warning := stop_warning(goal.names, goal.statuses):
            run.out.warning(warning)
    warned = _warn_of_lost_files(run, goal) if action == "stop" else []

    def show(step: Progress) -> None:
        if step.step == "recovering":
            run.out.progress(f"{step.name} is {step.message}")

    results = goal.cluster.act(
        action, goal.names, for_ms=for_ms, signal=signal, timeout_ms=timeout_ms, progress=show
    )
    for result in results:  # a node reads its snapshot only as it stops
        if result.lost and result.name not in warned:
            run.out.warning(result.lost)
    return results


def _warn_of_lost_files(run: CommandContext, goal: ResolvedTargets) -> list[str]:
    """Warn of the nodes that would not start again, and return their names."""
    from zraft.cluster.restart.lost_files import stop_warnings

    answering = [node.name for node in goal.nodes if node.up and node.name in goal.names]
    warnings = stop_warnings(goal.cluster, answering)
    for warning in warnings.values():
        run.out.warning(warning)
    return [*warnings]


def action_document(
    action: str, goal: ResolvedTargets, results: Sequence[ActionResult], for_ms: int | None
) -> dict[str, Any]:
    """Return the document of an action on nodes, without measurements."""
    signals = {result.signal for result in results if result.signal is not None}
    return {
        "schema": "zraft.node.action/1",
        "ok": all(result.failure is None for result in results),
        "action": action,
        "target": goal.target,
        "resolved": goal.names,
        "signal": signals.pop() if len(signals) == 1 else None,
        "for_ms": for_ms,
        "old": {"leader": goal.leader, "term": goal.term},
        "results": [
            {
                "name": result.name,
                "changed": result.changed,
                "pid": result.pid,
                "signal": result.signal,
                "exit_code": result.exit_code,
                "incarnation": result.incarnation,
                "message": result.failure.message if result.failure else result.message,
                "error": result.failure.code if result.failure else None,
            }
            for result in results
        ],
    }


_DONE = {"kill": "killed", "stop": "stopped", "pause": "paused", "resume": "resumed"}


def _opposite(action: str) -> str:
    return "resume" if action == "pause" else "start"


def action_lines(
    action: str,
    goal: ResolvedTargets,
    results: Sequence[ActionResult],
    document: Mapping[str, Any],
    for_ms: int | None,
) -> list[str]:
    """Return one sentence per node; the last one also reports the failover."""
    if not results:
        return [f'nothing to {action}: "{goal.target}" matches no node right now']
    lines = []
    for result in results:
        if result.failure is not None:
            continue
        if not result.changed:
            lines.append(f"{result.name}: {result.message or 'no change needed'}")
            continue
        is_cut = "power_cut" in document and result.pid is not None
        how = "power cut" if is_cut else result.signal or ""
        process = "it had no process" if result.pid is None else f"pid {result.pid}"
        facts = [goal.described(result.name), process, how]
        details = ", ".join(fact for fact in facts if fact)
        lasting = "" if for_ms is None else f" for {format_ms(for_ms)}"
        lines.append(f"{_DONE[action]} {result.name} ({details}){lasting}")
        if is_cut:
            from zraft.cluster.health.silence import loss_text

            lines[-1] += f": {loss_text(result.power_loss)}"
    if "unavailable_ms" in document:
        lines[-1] += f" {failover_text(document)}"
    return lines


def failover_text(document: Mapping[str, Any]) -> str:
    """Return the new leader and the timings of a failover."""
    new = document["new"]
    bound = "at most " if document["unavailable_at_most"] else ""
    unavailable = f"writes unavailable {bound}{document['unavailable_ms']}ms"
    if document["failover_ms"] is None:
        return f"→ {new['leader'] or 'no node'} still leads term {new['term']} ({unavailable})"
    return (
        f"→ {new['leader']} leader in term {new['term']} after {document['failover_ms']}ms"
        f" (detected {document['detected_ms']}ms, election {document['election_ms']}ms;"
        f" {unavailable})"
    )


# ------------------------------------------------------------- start, restart, resume: repair it


@command(app, "node start", examples=["zraft node start n3", "zraft node start down"])
def start(run: CommandContext, targets: Targets, seed: Seed = None) -> int:
    """Start nodes that are down. Wait until they have caught up.

    The wait ends after 10 seconds without progress, whatever --timeout says. A node that runs but
    has not caught up is reported, and is no error.
    """
    return _repair(run, "start", resolve_targets(run, targets, None, seed))


@command(app, "node restart", examples=["zraft node restart n3", "zraft node restart followers"])
def restart(
    run: CommandContext, targets: Targets, expect_term: ExpectTerm = None, seed: Seed = None
) -> int:
    """Restart nodes gracefully. Wait until they have caught up.

    The wait ends after 10 seconds without progress, whatever --timeout says. A node that runs but
    has not caught up is reported, and is no error.
    """
    return _repair(run, "restart", resolve_targets(run, targets, expect_term, seed))


@command(app, "node resume", examples=["zraft node resume n2", "zraft node resume all"])
def resume(run: CommandContext, targets: Targets, seed: Seed = None) -> int:
    """Resume paused nodes (SIGCONT)."""
    return _repair(run, "resume", resolve_targets(run, targets, None, seed))


def _repair(run: CommandContext, action: Action, goal: ResolvedTargets) -> int:
    from zraft.cluster.restart.catchup import wait_caught_up, with_late_failures

    begun_ms = clock.monotonic_ms()
    caught = []
    with run.out.working(f"{action} {' '.join(goal.names)}"):
        results = _do(run, goal, action, None, None, run.timeout_ms(ACTION_TIMEOUT_MS))
        changed = [result for result in results if result.changed and result.failure is None]
        if action != "resume":
            run.out.progress("catching up")
            caught = wait_caught_up(goal.cluster, changed, CAUGHT_UP_TIMEOUT_MS)
            results = with_late_failures(goal.cluster, results, caught)
            failed = {result.name for result in results if result.failure is not None}
            caught = [one for one in caught if one.name not in failed]
    document = action_document(action, goal, results, None)
    document["caught_up"] = [one._asdict() for one in caught]
    document["elapsed_ms"] = clock.monotonic_ms() - begun_ms

    def human() -> None:
        reported = {one.name for one in caught}
        rest = [result for result in results if result.name not in reported]
        for line in caught_up_lines(caught):
            run.out.paragraph(line)
        if rest or not results:
            for line in action_lines(action, goal, rest, document, None):
                run.out.paragraph(line)

    run.out.result(document, human)
    raise_failures(results)
    return EXIT_OK


def caught_up_lines(caught: Sequence[CatchUpResult]) -> list[str]:
    """Return one sentence per node."""
    lines = []
    for one in caught:
        if not one.done:
            lines.append(f"{one.name} is up ({one.role or 'no answer'}) but has not caught up yet")
        elif one.role == "leader":
            lines.append(f"{one.name} is the leader")
        elif one.entries is None or one.elapsed_ms is None:
            lines.append(f"{one.name} is a {one.role}, caught up")
        else:
            what = "entry" if one.entries == 1 else "entries"
            took = format_ms(one.elapsed_ms)
            lines.append(f"{one.name} is a {one.role}, caught up {one.entries} {what} in {took}")
    return lines


# ----------------------------------------------------------------------------------------- inspect


@command(
    app,
    "node inspect",
    examples=[
        "zraft node inspect n2 meta",
        "zraft node inspect n2 wal --last 4",
        "zraft node inspect n2 wal --index 100..120 --json",
    ],
)
def inspect(
    run: CommandContext,
    target: Annotated[str, typer.Argument(metavar="TARGET", help="One node, by name or role.")],
    part: Annotated[
        str, typer.Argument(metavar="PART", help="What to show: meta, wal or snapshot.")
    ] = "meta",
    last: Annotated[
        int | None,
        typer.Option(
            "--last", metavar="N", help="With wal: show the last N entries (default: 20)."
        ),
    ] = None,
    index: Annotated[
        str | None, typer.Option("--index", metavar="A..B", help="With wal: show these entries.")
    ] = None,
) -> int:
    """Show what a node has on disk. Changes nothing.

    That is its identity and vote (meta), its log (wal) or its snapshot. The node may be down.
    """
    from zraft.cli.commands.node.inspect import inspect_node

    return inspect_node(run, target, part, last=last, index=index)
