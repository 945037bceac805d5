"""The commands that strike the calls of programs, through etcd's API or zraft's own."""

from __future__ import annotations

from typing import Annotated

from zraft.advice import suggest
from zraft.call_faults.kinds import LATE_MS, OUTAGE_MS, describe
from zraft.cli.commands.fault.group import (
    For,
    app,
    for_ms_of,
    lasting,
    parse_ms,
    report_fault,
    resolve_running,
)
from zraft.cli.options import CommandContext, command
from zraft.cli.parameters import option
from zraft.cli.targets import ResolvedTargets
from zraft.cluster.faults.call_faults import EventOptions
from zraft.cluster.faults.faults import CLI
from zraft.cluster.faults.views import FaultView
from zraft.errors import ControlError

Key = Annotated[str | None, option("KEY", "Count only this key.", names="--key")]
Prefix = Annotated[str | None, option("PREFIX", "Count only keys with this prefix.")]
Call = Annotated[
    str | None, option("CALLS", "Count only these: put, txn, range, keepalive, …", names="--call")
]
Nth = Annotated[int | None, option("N", "Strike the Nth from now on (default: 1).")]
Times = Annotated[int | None, option("N", "Strike N times; 0: until healed.")]
Seed = Annotated[int | None, option("N", "Strike now and then, as N chooses.")]


def _prepare(
    run: CommandContext,
    prefix: str | None,
    nth: int | None,
    times: int | None,
    seed: int | None,
    undo_after: str | None,
) -> tuple[ResolvedTargets, EventOptions]:
    """Return the running cluster, and the options that every kind has."""
    for_ms = for_ms_of(undo_after)
    options = EventOptions(prefix=prefix, nth=nth, times=times, seed=seed, for_ms=for_ms, owner=CLI)
    return resolve_running(run, ["all"], None, None), options


def _report(
    run: CommandContext, goal: ResolvedTargets, fault: FaultView, options: EventOptions
) -> int:
    what = describe(fault)
    if options["for_ms"] is not None:
        what += f", {lasting(options['for_ms'])}"
    return report_fault(run, goal, fault, what, goal.target)


@command(
    app,
    "fault lose-reply",
    examples=[
        "zraft fault lose-reply --key balance --nth 3",
        "zraft fault lose-reply --prefix jobs/ --call txn --times 2",
    ],
)
def lose_reply(
    run: CommandContext,
    key: Key = None,
    prefix: Prefix = None,
    call: Call = None,
    nth: Nth = None,
    times: Times = None,
    seed: Seed = None,
    undo_after: For = None,
) -> int:
    """Apply a write, and tell its client that it timed out.

    Only writes that change the store count, whichever node they reach.
    """
    goal, options = _prepare(run, prefix, nth, times, seed, undo_after)
    return _report(run, goal, goal.cluster.faults.lose_reply(key, call=call, **options), options)


@command(app, "fault lose-request", examples=["zraft fault lose-request --key balance --nth 3"])
def lose_request(
    run: CommandContext,
    key: Key = None,
    prefix: Prefix = None,
    call: Call = None,
    nth: Nth = None,
    times: Times = None,
    seed: Seed = None,
    undo_after: For = None,
) -> int:
    """Drop a write, and tell its client that it timed out."""
    goal, options = _prepare(run, prefix, nth, times, seed, undo_after)
    return _report(run, goal, goal.cluster.faults.lose_request(key, call=call, **options), options)


@command(app, "fault late-reply", examples=["zraft fault late-reply --key balance --ms 6000"])
def late_reply(
    run: CommandContext,
    key: Key = None,
    prefix: Prefix = None,
    call: Call = None,
    ms: str = option("N", "Delay in milliseconds.", default=f"{LATE_MS}"),
    nth: Nth = None,
    times: Times = None,
    seed: Seed = None,
    undo_after: For = None,
) -> int:
    """Apply a write, and answer its client late.

    Only writes that change the store count, whichever node they reach.
    """
    delay_ms = parse_ms(ms, "--ms")
    goal, options = _prepare(run, prefix, nth, times, seed, undo_after)
    fault = goal.cluster.faults.late_reply(key, delay_ms=delay_ms, call=call, **options)
    return _report(run, goal, fault, options)


@command(
    app, "fault outage", examples=["zraft fault outage", "zraft fault outage --nth 20 --ms 30s"]
)
def outage(
    run: CommandContext,
    key: Key = None,
    prefix: Prefix = None,
    call: Call = None,
    ms: str = option("N", "Length in milliseconds.", default=f"{OUTAGE_MS}"),
    nth: Nth = None,
    times: Times = None,
    seed: Seed = None,
    undo_after: For = None,
) -> int:
    """Serve no client for longer than usual timeouts, from a chosen call on."""
    duration_ms = parse_ms(ms, "--ms")
    goal, options = _prepare(run, prefix, nth, times, seed, undo_after)
    fault = goal.cluster.faults.outage(key, duration_ms=duration_ms, call=call, **options)
    return _report(run, goal, fault, options)


@command(app, "fault cut-watch", examples=["zraft fault cut-watch --prefix jobs/ --nth 5"])
def cut_watch(
    run: CommandContext,
    key: Key = None,
    prefix: Prefix = None,
    nth: Nth = None,
    times: Times = None,
    seed: Seed = None,
    undo_after: For = None,
) -> int:
    """End a watch's stream instead of sending it an event."""
    goal, options = _prepare(run, prefix, nth, times, seed, undo_after)
    return _report(run, goal, goal.cluster.faults.cut_watch(key, **options), options)


@command(app, "fault compact-watch", examples=["zraft fault compact-watch --prefix jobs/"])
def compact_watch(
    run: CommandContext,
    key: Key = None,
    prefix: Prefix = None,
    nth: Nth = None,
    times: Times = None,
    seed: Seed = None,
    undo_after: For = None,
) -> int:
    """Hold an event back from a watch, and compact the history past it.

    The compaction is real: no client can read earlier revisions afterwards.
    """
    goal, options = _prepare(run, prefix, nth, times, seed, undo_after)
    return _report(run, goal, goal.cluster.faults.compact_watch(key, **options), options)


@command(
    app,
    "fault expire",
    examples=["zraft fault expire --key build", "zraft fault expire --key build --nth 2"],
)
def expire(
    run: CommandContext,
    key: str | None = option("KEY", "A key, or the name of a lock."),
    prefix: str | None = option("PREFIX", "The oldest leased key with this prefix."),
    lease: str | None = option("ID", "A lease: decimal, or 16 hex digits."),
    nth: int | None = option("N", "Wait for the Nth holder from now on."),
    times: Times = None,
    seed: Seed = None,
    undo_after: For = None,
) -> int:
    """End a lease early, and delete its keys: at once, or when a client gets the lock."""
    named = sum(one is not None for one in (key, prefix, lease))
    if named > 1 or (not named and (nth, times, seed) == (None, None, None)):
        raise ControlError(
            "this command needs one of --key, --prefix and --lease",
            try_=suggest("fault expire --key build"),
        )
    target = key if lease is None else _parse_lease(lease)
    goal, options = _prepare(run, prefix, nth, times, seed, undo_after)
    return _report(run, goal, goal.cluster.faults.expire(target, **options), options)


def _parse_lease(text: str) -> int:
    """Return an id as zraft shows it, or as etcdctl does."""
    try:
        return int(text, 16 if len(text) == 16 or text.startswith("0x") else 10)
    except ValueError:
        raise ControlError(
            f'--lease: "{text}" is not the id of a lease', try_=suggest("lease list")
        ) from None
