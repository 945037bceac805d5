"""The `zraft fault` command group, and the options and the report that its commands share."""

import re
from collections.abc import Sequence
from typing import Annotated, NamedTuple, cast

from zraft.advice import suggest
from zraft.cli.commands.fault.effects import expected_effects
from zraft.cli.durations import format_ms, parse_duration_ms
from zraft.cli.options import CommandContext, noun
from zraft.cli.output import join_and
from zraft.cli.parameters import option
from zraft.cli.targets import ExpectTerm, ResolvedTargets, Seed, resolve_targets
from zraft.cluster.faults.descriptions import summary_of
from zraft.cluster.faults.views import FaultView
from zraft.cluster.health.status import FaultSummary
from zraft.cluster.members.actions import Leader
from zraft.errors import ControlError, NotRunning
from zraft.protocol.results import Result

app = noun(
    "fault",
    "Break links, disks, clocks and clients' calls, crash nodes, and heal the faults.",
    [
        "zraft fault partition n1,n2",
        "zraft fault isolate leader --for 10s",
        "zraft fault drop --link leader:followers --rate 30%",
        "zraft fault disk-slow leader --ms 400 --for 30s",
        "zraft fault lose-reply --key balance --nth 3",
        "zraft fault heal --all",
    ],
)

SILENT_HOSTS = "the supervisors there do not answer"

_RATE = re.compile(r"(\d+(?:\.\d+)?|\.\d+)(%?)")
For = Annotated[
    str | None, option("TIME", "Heal the fault after this time, e.g. 10s.", names="--for")
]


class TargetFlags(NamedTuple):
    """The flags of a fault whose nodes are chosen by targets."""

    undo_after: For = None
    expect_term: ExpectTerm = None
    seed: Seed = None


class Injected(Result, tag="zraft.faults/1", kw_only=True):
    """A new fault, which is the only one in `faults`; see `FaultView`."""

    action: str
    id: str
    target: str
    resolved: list[str]  # nodes, or else links
    for_ms: int | None
    old: Leader
    note: str
    replaced: list[str]
    missed: list[str]
    silent: list[str]
    faults: list[FaultSummary]


def resolve_running(
    run: CommandContext, targets: Sequence[str], expect_term: int | None, seed: int | None
) -> ResolvedTargets:
    """Resolve targets. Raise NotRunning if no node is running."""
    goal = resolve_targets(run, targets, expect_term, seed)
    if not any(node.alive for node in goal.nodes):
        raise NotRunning(
            f'no node of cluster "{run.cluster}" is running', try_=suggest("cluster up")
        )
    return goal


def report_fault(
    run: CommandContext, goal: ResolvedTargets, fault: FaultView, what: str, target: str
) -> None:
    """Report the fault and what it means for the cluster."""
    words = [*map(run.out.render, expected_effects(fault, goal))]
    result = Injected(
        ok=not (fault.missed or fault.silent),
        action=fault.kind,
        id=fault.id,
        target=target,
        resolved=goal.names or [f"{one}:{other}" for one, other in fault.links],
        for_ms=None if fault.left_ms is None else fault.age_ms + fault.left_ms,
        old=Leader(goal.leader, goal.term),
        note="; ".join(words),
        replaced=fault.replaced,
        missed=fault.missed,
        silent=fault.silent,
        faults=[summary_of(fault)],
    )

    def human() -> None:
        run.out.paragraph(f"{fault.id} {what}   heal: " + suggest("fault heal", fault.id))
        for line in words:
            run.out.paragraph(f"  note: {line}")
        if fault.replaced:
            run.out.paragraph(f"  replaces {join_and(fault.replaced)}; to keep both, use --add")
        if fault.missed:
            run.out.paragraph(
                f"  {join_and(fault.missed)} did not answer; the fault applies as soon as they do"
            )
        if fault.silent:
            run.out.paragraph(f"  not in force on {join_and(fault.silent)}: {SILENT_HOSTS}")

    run.out.result(result, human)


def lasting(for_ms: int | None) -> str:
    """Return how long a fault lasts, as text."""
    return "until healed" if for_ms is None else f"for {format_ms(for_ms)}"


def for_ms_of(text: str | None) -> int | None:
    """Return `--for` in milliseconds."""
    return None if text is None else parse_duration_ms(text, "--for")


def parse_rate(text: str) -> float:
    """Return the part that `30%` or `0.3` means: above 0, at most 1. ControlError otherwise."""
    match = _RATE.fullmatch(text.strip())
    rate = float(match[1]) / (100 if match[2] else 1) if match else 0.0
    if not 0 < rate <= 1:
        raise ControlError(
            f'--rate: "{text}" is not a valid rate',
            why="a rate is greater than 0 and at most 100%",
            try_="--rate 30%   or   --rate 0.3",
        )
    return rate


def parse_ms(text: str, flag: str) -> int:
    """Return the milliseconds of `200` or of a duration, `200ms`: the flag's name has the unit."""
    return int(text) if text.isdecimal() and len(text) < 10 else parse_duration_ms(text, flag)


def parse_choice[Choice: str](
    text: str, flag: str, choices: Sequence[Choice], noun: str = ""
) -> Choice:
    """Return the choice that `text` names; ControlError if there is none."""
    if text not in choices:
        what = f'{flag}: no {noun} "{text}"' if noun else f'{flag}: no "{text}"'
        raise ControlError(what, why=f"possible values: {', '.join(choices)}")
    return cast("Choice", text)
