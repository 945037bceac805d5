"""`zraft node`: kill, stop, start and pause the processes of nodes, and measure failovers.

Membership is in `zraft.cli.commands.node.membership`, leadership in
`zraft.cli.commands.node.leadership`. `--wait` measures the time from the signal to the new leader's
first pre-vote, to its leadership, and to the next accepted write, all on CLOCK_MONOTONIC.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

import msgspec

from zraft import clock
from zraft.advice import suggest
from zraft.cli.durations import format_ms, parse_duration_ms
from zraft.cli.errors import EXIT_OK
from zraft.cli.options import CommandContext, command, noun
from zraft.cli.parameters import option, switch
from zraft.cli.targets import ExpectTerm, ResolvedTargets, Seed, Targets, resolve_targets
from zraft.cluster.members.actions import Leader, NodeAction
from zraft.errors import ControlError
from zraft.protocol.results import Result
from zraft.transport.deadlines import IdleTimeout
lazy from zraft.cli.shared.status import observe, print_nodes
lazy from zraft.cluster.control import Cluster
lazy from zraft.cluster.faults.faults import CLI
lazy from zraft.cluster.health.silence import loss_text
lazy from zraft.cluster.health.status import NodeSummary
lazy from zraft.cluster.health.voters import stop_warning
lazy from zraft.cluster.lifecycle.environments import new_supervisor_warnings
lazy from zraft.cluster.members.failover import measure_failover
lazy from zraft.cluster.restart.catchup import CatchUpResult, wait_caught_up, with_late_failures
lazy from zraft.cluster.restart.lost_files import stop_warnings
lazy from zraft.protocol.supervisor import Action, ActionResult, Progress
lazy from zraft.transport.control import error_of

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

Wait = Annotated[bool, switch("Wait for the failover and report how long it took.")]
For = Annotated[
    str | None, option("TIME", "Undo this after the given time, e.g. 3s.", names="--for")
]


class NodeList(Result, tag="zraft.node.list/1", kw_only=True):
    """The nodes of a cluster's `Status`."""

    cluster: str
    leader: str | None
    term: int | None
    nodes: list[NodeSummary]


def raise_failures(results: Sequence[ActionResult]) -> None:
    """Raise the first failure of an action, if any, with its own error code and exit code."""
    if failed := [(one, one.failure) for one in results if one.failure is not None]:
        (first, failure), others = failed[0], ", ".join(one.name for one, _ in failed[1:])
        what = f"{first.name}: {failure.message}" if first.has_host_failed else failure.message
        why = f"{failure.why}; {others} failed too" if others else failure.why
        raise error_of(msgspec.structs.replace(failure, message=what, why=why))


# ---------------------------------------------------------------------------------------- list


@command(app, "node list", examples=["zraft node list", "zraft node list -o wide"])
def list_(run: CommandContext) -> None:
    """List the nodes with their state, and why one is down."""
    status = observe(Cluster.open(run.cluster, run.environ), run.timeout_ms(1_000))
    found = NodeList(
        cluster=run.cluster, leader=status.leader, term=status.term, nodes=status.nodes
    )
    run.out.result(found, lambda: print_nodes(found.nodes, run.out))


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
    signal: str | None = option("NAME", "Signal to send (default: SIGKILL)."),
    power_cut: bool = switch("Also lose, reorder or tear the writes not yet synced."),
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
    for_ms = None if undo_after is None else parse_duration_ms(undo_after, "--for")
    done, outage = NodeAction.on(goal, action), None
    if cut_seed is not None:
        done.power_cut = True

    def act() -> Sequence[ActionResult]:
        if cut_seed is None or not goal.names:
            return _act(run, goal, action, for_ms, signal)
        return goal.cluster.power_cut(goal.names, seed=cut_seed, for_ms=for_ms, owner=CLI)

    if wait and goal.names:
        results, outage = measure_failover(done, goal, act, run.timeout_ms(FAILOVER_TIMEOUT_MS))
    else:
        results = act()
    done.record(results, for_ms)
    _show(run, done, action_lines(done, goal, results))
    raise_failures(results)
    if outage is not None:
        raise outage
    if not wait and goal.leader in goal.names:
        run.out.hint("watch the failover: " + suggest("cluster status"))
    return EXIT_OK


def _show(run: CommandContext, done: NodeAction, lines: Sequence[str]) -> None:
    def human() -> None:
        for line in lines:
            run.out.paragraph(line)

    run.out.result(done, human)


def _act(
    run: CommandContext,
    goal: ResolvedTargets,
    action: Action,
    for_ms: int | None = None,
    signal: str | None = None,
) -> list[ActionResult]:
    """Have the supervisors act on the targets, and warn of the harm that this does."""
    if not goal.names:
        return []
    if not all(map(goal.cluster.file.remote, goal.names)):
        for warning in new_supervisor_warnings(goal.cluster.directory, goal.cluster.file):
            run.out.early_warning(warning)
    if action in {"stop", "restart"} and (warning := stop_warning(goal.names, goal.statuses)):
        run.out.warning(warning)
    answering = [name for name in goal.names if goal.statuses[name]]
    warned = stop_warnings(goal.cluster, answering) if action == "stop" else {}
    for warning in warned.values():
        run.out.warning(warning)

    def show(step: Progress) -> None:
        if step.step == "recovering":
            run.out.progress(f"{step.name} is {step.message}")

    timeout_ms = run.timeout_ms(ACTION_TIMEOUT_MS)
    results = goal.cluster.act(
        action, goal.names, for_ms=for_ms, signal=signal, timeout_ms=timeout_ms, progress=show
    )
    for result in results:  # a node reads its snapshot only as it stops
        if result.lost and result.name not in warned:
            run.out.warning(result.lost)
    return results


_DONE = {"kill": "killed", "stop": "stopped", "pause": "paused", "resume": "resumed"}


def action_lines(
    done: NodeAction, goal: ResolvedTargets, results: Sequence[ActionResult]
) -> list[str]:
    """Return one sentence per node; the last one also reports the failover."""
    if not results:
        return [f'nothing to {done.action}: "{goal.target}" matches no node right now']
    lines = []
    for result in results:
        if result.failure is not None:
            continue
        if not result.changed:
            lines.append(f"{result.name}: {result.message or 'no change needed'}")
            continue
        is_cut = done.power_cut and result.pid is not None
        how = "power cut" if is_cut else result.signal or ""
        process = "it had no process" if result.pid is None else f"pid {result.pid}"
        facts = [goal.described(result.name), process, how]
        details = ", ".join(fact for fact in facts if fact)
        lasting = f" for {format_ms(done.for_ms)}" if isinstance(done.for_ms, int) else ""
        lines.append(f"{_DONE[done.action]} {result.name} ({details}){lasting}")
        if is_cut:
            lines[-1] += f": {loss_text(result.power_loss)}"
    if done.new and lines:
        lines[-1] += f" {_failover_text(done, done.new)}"
    return lines


def _failover_text(done: NodeAction, new: Leader) -> str:
    bound = "at most " if done.unavailable_at_most else ""
    unavailable = f"writes unavailable {bound}{done.unavailable_ms}ms"
    if done.failover_ms is None:
        return f"→ {new.leader or 'no node'} still leads term {new.term} ({unavailable})"
    return (
        f"→ {new.leader} leader in term {new.term} after {done.failover_ms}ms"
        f" (detected {done.detected_ms}ms, election {done.election_ms}ms; {unavailable})"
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
    begun_ms = clock.monotonic_ms()
    caught = []
    with run.out.working(f"{action} {' '.join(goal.names)}"):
        results = _act(run, goal, action)
        changed = [result for result in results if result.changed and result.failure is None]
        if action != "resume":
            run.out.progress("catching up")
            caught = wait_caught_up(goal.cluster, changed, CAUGHT_UP_TIMEOUT_MS)
            results = with_late_failures(goal.cluster, results, caught)
            failed = {result.name for result in results if result.failure is not None}
            caught = [one for one in caught if one.name not in failed]
    done = NodeAction.on(goal, action)
    done.record(results)
    done.caught_up, done.elapsed_ms = caught, clock.monotonic_ms() - begun_ms
    lines = [*map(_caught_up_text, caught)]
    rest = [result for result in results if result.name not in {one.name for one in caught}]
    if rest or not results:
        lines += action_lines(done, goal, rest)
    _show(run, done, lines)
    raise_failures(results)
    return EXIT_OK


def _caught_up_text(one: CatchUpResult) -> str:
    if not one.done:
        return f"{one.name} is up ({one.role or 'no answer'}) but has not caught up yet"
    if one.role == "leader":
        return f"{one.name} is the leader"
    if one.entries is None or one.elapsed_ms is None:
        return f"{one.name} is a {one.role}, caught up"
    entries = f"{one.entries} {'entry' if one.entries == 1 else 'entries'}"
    return f"{one.name} is a {one.role}, caught up {entries} in {format_ms(one.elapsed_ms)}"
