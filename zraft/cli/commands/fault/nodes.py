"""The commands that break the disks and the clocks of nodes."""

import re
from collections.abc import Callable, Sequence
from typing import Annotated, Any, get_args

from msgspec.structs import asdict

from zraft.advice import Text, suggest
from zraft.cli.commands.fault.group import (
    TargetFlags,
    app,
    for_ms_of,
    lasting,
    parse_choice,
    parse_ms,
    parse_rate,
    report_fault,
    resolve_running,
)
from zraft.cli.confirm import confirm
from zraft.cli.durations import parse_duration_ms
from zraft.cli.options import CommandContext, command
from zraft.cli.output import document_of
from zraft.cli.parameters import argument, option, switch
from zraft.cli.targets import Targets, resolve_targets
from zraft.cluster.faults.faults import CLI, Faults
from zraft.cluster.faults.views import FaultView, check_allowed
from zraft.cluster.health.conditions import may_hold_data
from zraft.cluster.health.failures import can_replace
from zraft.errors import Conflict, ControlError
from zraft.faults.node_faults import describe
from zraft.protocol.node import ClockName, DiskOperation
from zraft.protocol.supervisor import RottingFile

_Damage = tuple[dict[str, Any], list[Text]]  # the fields of the JSON, and the lines for people
_FACTOR = re.compile(r"(\d+(?:\.\d+)?|\.\d+) ?([xX×%]?)")
On = Annotated[str, option("OPERATIONS", "sync, write or read; or several: write,sync.")]
Share = Annotated[str, option("RATE", "Share of those operations, e.g. 30% or 0.3.")]


def _inject(
    run: CommandContext,
    method: Callable[..., FaultView],
    targets: Sequence[str],
    flags: TargetFlags,
    **more: object,
) -> None:
    """Call a method of `Faults` for the nodes that the targets name, and report the fault."""
    for_ms = for_ms_of(flags.undo_after)
    goal = resolve_running(run, targets, flags.expect_term, flags.seed)
    if not goal.names:
        raise ControlError(f'nothing to break: "{goal.target}" matches no node right now')
    more |= {"for_ms": for_ms, "seed": flags.seed or 0}
    fault = method(goal.cluster.faults, goal.names, owner=CLI, **more)
    report_fault(run, goal, fault, f"{describe(fault)} {lasting(for_ms)}", goal.target)


def _operations(text: str) -> list[DiskOperation]:
    words = dict.fromkeys(word.strip() for word in text.split(","))
    return [parse_choice(word, "--on", get_args(DiskOperation)) for word in words]


@command(
    app,
    "fault disk-slow",
    examples=[
        "zraft fault disk-slow leader --ms 400 --for 30s",
        "zraft fault disk-slow all --ms 50 --jitter 40 --rate 10%",
    ],
)
def disk_slow(
    run: CommandContext,
    targets: Targets,
    ms: str = option("N", "Delay in milliseconds, e.g. 400.", default=...),
    jitter: str = option("N", "Vary the delay by up to N milliseconds.", default="0"),
    on: On = "sync",
    rate: Share = "100%",
    *,
    flags: TargetFlags,
) -> None:
    """Slow down the disks of nodes. A node does nothing else while it waits for its disk."""
    delay = {"delay_ms": parse_ms(ms, "--ms"), "jitter_ms": parse_ms(jitter, "--jitter")}
    operations, share = _operations(on), parse_rate(rate)
    _inject(run, Faults.disk_slow, targets, flags, on=operations, rate=share, **delay)


@command(app, "fault disk-full", examples=["zraft fault disk-full n2"])
def disk_full(run: CommandContext, targets: Targets, flags: TargetFlags) -> None:
    """Fail every write of nodes with "No space left on device". No space is really used."""
    _inject(run, Faults.disk_full, targets, flags)


@command(
    app,
    "fault disk-error",
    examples=[
        "zraft fault disk-error n3 --on sync",
        "zraft fault disk-error leader --on write --rate 1% --for 1m",
    ],
)
def disk_error(
    run: CommandContext,
    targets: Targets,
    on: On = "sync",
    rate: Share = "100%",
    *,
    flags: TargetFlags,
) -> None:
    """Fail disk operations of nodes with "Input/output error"."""
    _inject(run, Faults.disk_error, targets, flags, on=_operations(on), rate=parse_rate(rate))


@command(
    app,
    "fault disk-rot",
    examples=[
        "zraft fault disk-rot n1 --file wal",
        "zraft fault disk-rot n1 --shorten 10",
        "zraft fault disk-rot n1 --roll-back 10",
    ],
)
def disk_rot(
    run: CommandContext,
    target: str = argument("TARGET", "One node that is down."),
    file: str = option("KIND", "wal (the log) or snapshot.", default="wal"),
    yes: bool = switch("Do it without asking."),
    seed: int | None = option("N", "Choose the same bit again."),
    shorten: int | None = option("N", "Instead, cut the last N entries off its log."),
    roll_back: int | None = option("N", "Instead, put its directory back by N entries."),
) -> None:
    """Flip a bit in the files of a stopped node, shorten its log, or roll it back."""
    chosen: RottingFile = parse_choice(file, "--file", get_args(RottingFile))
    entries = _entries_to_lose(chosen, shorten, roll_back)
    goal = resolve_targets(run, [target], None, seed)
    check_allowed(goal.cluster.file)
    if len(goal.names) != 1:
        raise ControlError(
            f'"{target}" matches {len(goal.names)} nodes',
            why="rot destroys data, so it takes one node at a time",
            try_=suggest("fault disk-rot n1 --file wal"),
        )
    (name,) = goal.names
    if any(node.alive for node in goal.nodes if node.name == name):
        raise Conflict(
            f"{name} is running; nothing was changed",
            why="rot is for stopped nodes",
            try_=suggest("node stop", name),
        )
    if not yes and may_hold_data(goal.statuses):
        what = f'Damage the {chosen} of {name}, although "{run.cluster}" may hold data'
        kind = None if entries else chosen
        again = suggest("fault disk-rot", name, roll_back=roll_back, shorten=shorten, file=kind)
        confirm(run, what, flag="--yes", again=again)
    heal: Text = suggest("node replace", name)
    if not can_replace(name, goal.cluster.statuses()):
        heal = "the other nodes can replace it only once they have a quorum"
    if entries:
        fields, lines = _shorten(goal.cluster.faults, name, entries, is_whole=roll_back is not None)
        lines.append("  heal: " + heal)
    else:
        fields, lines = _flip_bit(goal.cluster.faults, name, chosen, seed or 0)
        undo = suggest("fault heal", fields["id"])
        lines += ["  heal: " + heal, "  or flip the bit back: " + undo]
    del fields["name"]
    document = fields | {"target": target, "resolved": [name]}
    run.out.result(document, lambda: run.out.lines(map(run.out.render, lines)))


def _flip_bit(faults: Faults, name: str, file: RottingFile, seed: int) -> _Damage:
    rot = faults.disk_rot(name, file, confirmed=True, seed=seed, owner=CLI)
    head = document_of("zraft.fault.rot/1", action="disk-rot", id=f"{name}-{file}", file=file)
    unless = "" if file == "wal" else ", unless its log still has all entries"
    return head | asdict(rot), [
        f"flipped bit {rot.bit} at offset {rot.offset} of {rot.path} (seed {rot.seed})",
        f"  note: {name} will refuse to start{unless}",
    ]


def _shorten(faults: Faults, name: str, entries: int, *, is_whole: bool) -> _Damage:
    cut = faults.shorten_log(name, entries, roll_back=is_whole, confirmed=True)
    head = document_of("zraft.fault.shorten/1", action="roll-back" if is_whole else "shorten")
    done = "rolled back the directory" if is_whole else "shortened the log"
    return head | asdict(cut), [
        f"{done} of {name} from index {cut.index_before} to {cut.last_index}",
        f"  note: {'only the other nodes can tell' if is_whole else 'it will refuse to start'}",
    ]


def _entries_to_lose(file: RottingFile, shorten: int | None, roll_back: int | None) -> int:
    """Return the number that one of the two options gives, or 0 without them."""
    given = [count for count in (shorten, roll_back) if count is not None]
    if len(given) + (file != "wal") > 1:
        what = "--shorten, --roll-back and --file snapshot exclude each other"
        raise ControlError(what, try_="one of them")
    if given and given[0] < 1:
        raise ControlError(f"{given[0]} is not a number of entries to lose", try_="1 or more")
    return sum(given)


@command(app, "fault track-writes", examples=["zraft fault track-writes all"])
def track_writes(run: CommandContext, targets: Targets, flags: TargetFlags) -> None:
    """Track from now on what nodes do not sync, so that a later power cut can lose it.

    node kill --power-cut does this by itself, but only for a moment before it strikes.
    """
    _inject(run, Faults.track_writes, targets, flags)


@command(
    app,
    "fault clock",
    examples=[
        "zraft fault clock n2 --rate 1.5",
        "zraft fault clock leader --jump 10s",
        "zraft fault clock all --jump -1h --only wall",
    ],
)
def clock(
    run: CommandContext,
    targets: Targets,
    rate: str = option("FACTOR", "Speed: 1.5 is fast, 0.5 is slow.", default="1"),
    jump: str | None = option("TIME", "Jump ahead (10s) or back (-10s)."),
    only: str | None = option("CLOCK", "Change one clock: loop (all timers) or wall."),
    *,
    flags: TargetFlags,
) -> None:
    """Make the clocks of nodes run fast or slow, or jump. The host's clock is not touched."""
    factor, jump_ms = parse_clock_rate(rate), 0 if jump is None else parse_jump_ms(jump)
    one = None if only is None else parse_choice(only, "--only", get_args(ClockName))
    _inject(run, Faults.clock, targets, flags, rate=factor, jump_ms=jump_ms, only=one)


def parse_clock_rate(text: str) -> float:
    """Return the factor in `--rate 1.5`, `1.5x` or `150%`."""
    if (match := _FACTOR.fullmatch(text.strip())) is None:
        raise ControlError(
            f'--rate: "{text}" is not the rate of a clock',
            why="it is a factor above 0, and 1 is a sound clock",
            try_="--rate 1.5   or   --rate 0.5",
        )
    return float(match[1]) / (100 if match[2] == "%" else 1)


def parse_jump_ms(text: str) -> int:
    """Return the milliseconds in `--jump 10s` or `--jump -10s`."""
    sign = text[:1] if text.startswith(("+", "-")) else ""
    jump_ms = parse_duration_ms(text.removeprefix(sign), "--jump")
    return -jump_ms if sign == "-" else jump_ms
