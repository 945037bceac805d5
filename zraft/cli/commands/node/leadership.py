"""`zraft node transfer-leadership | step-down | campaign`: change the leader on request.

A node acknowledges such a request as soon as it has started on it. `--wait` then reports the new
leader, the duration of the handover by that leader's clock, and the time until the next write.
"""

from collections.abc import Callable
from functools import partial
from typing import Annotated

from zraft.advice import suggest
from zraft.cli.commands.node.lifecycle import app
from zraft.cli.commands.node.membership import one
from zraft.cli.errors import EXIT_OK
from zraft.cli.options import CommandContext, command
from zraft.cli.parameters import option, switch
from zraft.cli.targets import ExpectTerm, ResolvedTargets, Seed, Targets, resolve_targets
from zraft.cluster.members.actions import NodeAction, Outcome
lazy from zraft.cluster.control import LeadershipChange
lazy from zraft.cluster.members.failover import measure_handover

TIMEOUT_MS = 10_000

Verb = Callable[..., "LeadershipChange"]
"""A method of `Cluster` that takes `wait` and `timeout_ms`."""

WaitHere = Annotated[
    bool, switch("Wait for the next leader and report how long it took.", names="--wait/--no-wait")
]


@command(
    app,
    "node transfer-leadership",
    examples=["zraft node transfer-leadership", "zraft node transfer-leadership --to n2"],
)
def transfer_leadership(
    run: CommandContext,
    to: str | None = option(
        "TARGET", "The next leader (default: the follower with the longest log)."
    ),
    wait: WaitHere = True,
    expect_term: ExpectTerm = None,
    seed: Seed = None,
) -> None:
    """Hand leadership over to another node.

    This needs no election timeout: the leader brings the other node up to date, then tells it to
    start an election immediately (TimeoutNow).
    """
    goal = resolve_targets(run, [to or "leader"], expect_term, seed)
    done = NodeAction.on(goal, "transfer-leadership")
    done.target = to or ""
    verb = partial(goal.cluster.transfer_leadership, one(goal) if to else "")
    with run.out.working("handing leadership over"):
        change = _change(run, done, goal, verb, wait=wait)
    if wait:
        done.resolved = [change.leader] if change.leader else []
    run.out.result(done, lambda: run.out.paragraph(_change_text(change, done, wait=wait)))


@command(app, "node step-down", examples=["zraft node step-down leader --wait"])
def step_down(
    run: CommandContext,
    targets: Targets,
    wait: WaitHere = False,
    expect_term: ExpectTerm = None,
    seed: Seed = None,
) -> int:
    """Make the leader step down. The next leader may be any node, including this one."""
    goal = resolve_targets(run, targets, expect_term, seed)
    return _force_election(run, "step-down", goal.cluster.step_down, goal, wait=wait)


@command(app, "node campaign", examples=["zraft node campaign n2 --wait"])
def campaign(
    run: CommandContext,
    targets: Targets,
    wait: WaitHere = False,
    expect_term: ExpectTerm = None,
    seed: Seed = None,
) -> int:
    """Make nodes run for election now, without a pre-vote. This starts a new term.

    They may lose: nodes that hear from a leader refuse to vote (Raft thesis, section 4.2.3).
    """
    goal = resolve_targets(run, targets, expect_term, seed)
    return _force_election(run, "campaign", goal.cluster.campaign, goal, wait=wait)


def _force_election(
    run: CommandContext, action: str, verb: Verb, goal: ResolvedTargets, *, wait: bool
) -> int:
    """Send one control request to each target; with `wait`, measure the effect of the last one."""
    done, change = NodeAction.on(goal, action), None
    for name in goal.names:
        with run.out.working(f"{action} {name}"):
            is_measured = wait and name == goal.names[-1]
            change = _change(run, done, goal, partial(verb, name), wait=is_measured)
        done.results.append(Outcome(name, message=change.message))

    def human() -> None:
        for row in done.results:
            run.out.paragraph(f"{row.name} ({goal.described(row.name)}): {row.message or 'done'}")
        if change is None:
            run.out.paragraph(f'"{goal.target}" matches no node right now')
        elif wait:
            run.out.paragraph(_change_text(change, done, wait=True))
        else:
            run.out.hint("see who leads: " + suggest("cluster status"))

    run.out.result(done, human)
    return EXIT_OK


def _change(
    run: CommandContext, done: NodeAction, goal: ResolvedTargets, verb: Verb, *, wait: bool
) -> LeadershipChange:
    timeout_ms = run.timeout_ms(TIMEOUT_MS)
    act = partial(verb, wait=wait, timeout_ms=timeout_ms)
    return measure_handover(done, goal, act, timeout_ms) if wait else act()


def _change_text(change: LeadershipChange, done: NodeAction, *, wait: bool) -> str:
    """Return one sentence that names the current leader."""
    if not wait:
        return f"{change.old_leader or 'no node'} leads term {change.old_term}: {change.message}"
    if not change.changed:
        return f"{change.leader or 'no node'} still leads term {change.term}: {change.message}"
    took = "" if change.handover_ms is None else f" after {change.handover_ms}ms"
    cost = done.unavailable_ms
    unavailable = "" if cost is None else f" (writes unavailable at most {cost}ms)"
    old = change.old_leader or "no leader"
    return f"{old} → {change.leader} leader in term {change.term}{took}{unavailable}"
