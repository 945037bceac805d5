"""`zraft node transfer-leadership | step-down | campaign`: change the leader on request.

A node acknowledges such a request as soon as it has started on it. `--wait` then reports the new
leader, the duration of the handover by that leader's clock, and the time until the next write.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Annotated, Any

import typer

from zraft.advice import suggest
from zraft.cli.commands.node.lifecycle import app
from zraft.cli.commands.node.membership import one
from zraft.cli.errors import EXIT_OK
from zraft.cli.options import CommandContext, command
from zraft.cli.targets import ExpectTerm, ResolvedTargets, Seed, Targets, resolve_targets
from zraft.protocol.node import Campaign, StepDown

if TYPE_CHECKING:
    from zraft.cluster.control import LeadershipChange

TIMEOUT_MS = 10_000

WaitHere = Annotated[
    bool,
    typer.Option("--wait/--no-wait", help="Wait for the next leader and report how long it took."),
]


@command(
    app,
    "node transfer-leadership",
    examples=["zraft node transfer-leadership", "zraft node transfer-leadership --to n2"],
)
def transfer_leadership(
    run: CommandContext,
    to: Annotated[
        str | None,
        typer.Option(
            "--to",
            metavar="TARGET",
            help="The next leader (default: the follower with the longest log).",
        ),
    ] = None,
    wait: WaitHere = True,
    expect_term: ExpectTerm = None,
    seed: Seed = None,
) -> int:
    """Hand leadership over to another node.

    This needs no election timeout: the leader brings the other node up to date, then tells it to
    start an election immediately (TimeoutNow).
    """
    goal = resolve_targets(run, [to or "leader"], expect_term, seed)
    name = one(goal) if to else ""

    def act() -> LeadershipChange:
        return goal.cluster.transfer_leadership(
            name, wait=wait, timeout_ms=run.timeout_ms(TIMEOUT_MS)
        )

    with run.out.working("handing leadership over"):
        change, document = measured_change(run, goal, act, wait=wait)
    document |= {"action": "transfer-leadership", "target": to or ""}
    run.out.result(document, lambda: run.out.paragraph(change_text(change, document, wait=wait)))
    return EXIT_OK


@command(app, "node step-down", examples=["zraft node step-down leader --wait"])
def step_down(
    run: CommandContext,
    targets: Targets,
    wait: WaitHere = False,
    expect_term: ExpectTerm = None,
    seed: Seed = None,
) -> int:
    """Make the leader step down. The next leader may be any node, including this one."""
    return _force_election(
        run, "step-down", StepDown(), resolve_targets(run, targets, expect_term, seed), wait=wait
    )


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
    return _force_election(
        run, "campaign", Campaign(), resolve_targets(run, targets, expect_term, seed), wait=wait
    )


def _force_election(
    run: CommandContext,
    action: str,
    request: StepDown | Campaign,
    goal: ResolvedTargets,
    *,
    wait: bool,
) -> int:
    """Send one control request to each target; with `wait`, measure the effect of the last one."""
    messages: dict[str, str] = {}
    changes: list[LeadershipChange] = []
    measures: Mapping[str, Any] = {}
    for position, name in enumerate(goal.names):
        last = wait and position == len(goal.names) - 1

        def act(name: str = name, last: bool = last) -> LeadershipChange:
            verb = goal.cluster.step_down if action == "step-down" else goal.cluster.campaign
            return verb(name, wait=last, timeout_ms=run.timeout_ms(TIMEOUT_MS))

        with run.out.working(f"{action} {name}"):
            change, measures = measured_change(run, goal, act, wait=last)
        messages[name] = change.message
        changes.append(change)
    document: dict[str, Any] = {
        **base_document(goal),
        **measures,
        "action": action,
        "target": goal.target,
        "resolved": goal.names,
        "results": [{"name": name, "message": text} for name, text in messages.items()],
    }

    def human() -> None:
        if not messages:
            run.out.paragraph(f'"{goal.target}" matches no node right now')
        for name, text in messages.items():
            run.out.paragraph(f"{name} ({goal.described(name)}): {text or 'done'}")
        if wait and changes:
            run.out.paragraph(change_text(changes[-1], document, wait=True))
        elif changes:
            run.out.hint("see who leads: " + suggest("cluster status"))

    run.out.result(document, human)
    return EXIT_OK


def base_document(goal: ResolvedTargets) -> dict[str, Any]:
    """Return the fields that every leadership change reports, without measurements."""
    return {
        "schema": "zraft.node.action/1",
        "ok": True,
        "action": "",
        "target": goal.target,
        "resolved": goal.names,
        "signal": None,
        "old": {"leader": goal.leader, "term": goal.term},
        "results": [],
    }


def measured_change(
    run: CommandContext, goal: ResolvedTargets, act: Callable[[], LeadershipChange], *, wait: bool
) -> tuple[LeadershipChange, dict[str, Any]]:
    """Run `act`; with `wait`, measure the time until a write is accepted in a later term."""
    from zraft.cluster.members.failover import WriteProbe

    if not wait:
        change = act()
        return change, base_document(goal)
    up = [node.name for node in goal.nodes if node.up]
    with WriteProbe(goal.cluster, up) as probe:
        change = act()
        accepted = probe.first_accepted(run.timeout_ms(TIMEOUT_MS)) if change.changed else None
    unavailable_ms = None
    if accepted is not None:
        unavailable_ms = max(0, round((accepted.mono_ns - change.started_mono_ns) / 1e6))
    return change, {
        **base_document(goal),
        "resolved": [change.leader] if change.leader else [],
        "old": {"leader": change.old_leader, "term": change.old_term},
        "new": {"leader": change.leader, "term": change.term},
        "failover_ms": change.handover_ms,
        "unavailable_ms": unavailable_ms,
        "unavailable_at_most": True,  # the probe starts after the new leader is seen
    }


def change_text(change: LeadershipChange, document: Mapping[str, Any], *, wait: bool) -> str:
    """Return one sentence that names the current leader."""
    if not wait:
        return f"{change.old_leader or 'no node'} leads term {change.old_term}: {change.message}"
    if not change.changed:
        return f"{change.leader or 'no node'} still leads term {change.term}: {change.message}"
    took = "" if change.handover_ms is None else f" after {change.handover_ms}ms"
    cost = document["unavailable_ms"]
    unavailable = "" if cost is None else f" (writes unavailable at most {cost}ms)"
    old = change.old_leader or "no leader"
    return f"{old} → {change.leader} leader in term {change.term}{took}{unavailable}"
