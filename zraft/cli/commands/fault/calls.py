"""The commands that disturb the calls of programs, through etcd's API or zraft's own."""

from collections.abc import Callable
from typing import Annotated, NamedTuple

from zraft.advice import suggest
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
from zraft.cluster.faults.faults import CLI, Faults
from zraft.cluster.faults.views import FaultView
from zraft.errors import ControlError
from zraft.faults.calls.kinds import LATE_MS, OUTAGE_MS, describe

Call = Annotated[
    str | None, option("CALLS", "Count only these: put, txn, range, keepalive, …", names="--call")
]
Times = Annotated[int | None, option("N", "Strike N times; 0: until healed.")]
Seed = Annotated[int | None, option("N", "Strike now and then, as N chooses.")]


class Keys(NamedTuple):
    """The keys whose calls a fault counts."""

    key: str | None = option("KEY", "Count only this key.")
    prefix: str | None = option("PREFIX", "Count only keys with this prefix.")


class When(NamedTuple):
    """Which of the counted calls a fault affects, and how long it lasts."""

    nth: int | None = option("N", "Strike the Nth from now on (default: 1).")
    times: Times = None
    seed: Seed = None
    undo_after: For = None


def _inject(
    run: CommandContext,
    method: Callable[..., FaultView],
    subject: tuple[str | int | None, str | None],
    when: When,
    **more: object,
) -> None:
    """Call a method of `Faults` for a key or lease, or else a prefix, and report the fault."""
    (target, prefix), for_ms = subject, for_ms_of(when.undo_after)
    goal = resolve_running(run, ["all"], None, None)
    more |= {"nth": when.nth, "times": when.times, "seed": when.seed, "for_ms": for_ms}
    fault = method(goal.cluster.faults, target, prefix=prefix, owner=CLI, **more)
    what = describe(fault) if for_ms is None else f"{describe(fault)}, {lasting(for_ms)}"
    report_fault(run, goal, fault, what, goal.target)


@command(
    app,
    "fault lose-reply",
    examples=[
        "zraft fault lose-reply --key balance --nth 3",
        "zraft fault lose-reply --prefix jobs/ --call txn --times 2",
    ],
)
def lose_reply(run: CommandContext, keys: Keys, call: Call = None, *, when: When) -> None:
    """Apply a write, and tell its client that it timed out.

    Only writes that change the store count, whichever node they reach.
    """
    _inject(run, Faults.lose_reply, keys, when, call=call)


@command(app, "fault lose-request", examples=["zraft fault lose-request --key balance --nth 3"])
def lose_request(run: CommandContext, keys: Keys, call: Call = None, *, when: When) -> None:
    """Drop a write, and tell its client that it timed out."""
    _inject(run, Faults.lose_request, keys, when, call=call)


@command(app, "fault late-reply", examples=["zraft fault late-reply --key balance --ms 6000"])
def late_reply(
    run: CommandContext,
    keys: Keys,
    call: Call = None,
    ms: str = option("N", "Delay in milliseconds.", default=f"{LATE_MS}"),
    *,
    when: When,
) -> None:
    """Apply a write, and answer its client late.

    Only writes that change the store count, whichever node they reach.
    """
    _inject(run, Faults.late_reply, keys, when, call=call, delay_ms=parse_ms(ms, "--ms"))


@command(
    app, "fault outage", examples=["zraft fault outage", "zraft fault outage --nth 20 --ms 30s"]
)
def outage(
    run: CommandContext,
    keys: Keys,
    call: Call = None,
    ms: str = option("N", "Length in milliseconds.", default=f"{OUTAGE_MS}"),
    *,
    when: When,
) -> None:
    """Serve no client for longer than usual timeouts, from a chosen call on."""
    _inject(run, Faults.outage, keys, when, call=call, duration_ms=parse_ms(ms, "--ms"))


@command(app, "fault cut-watch", examples=["zraft fault cut-watch --prefix jobs/ --nth 5"])
def cut_watch(run: CommandContext, keys: Keys, when: When) -> None:
    """End a watch's stream instead of sending it an event."""
    _inject(run, Faults.cut_watch, keys, when)


@command(app, "fault compact-watch", examples=["zraft fault compact-watch --prefix jobs/"])
def compact_watch(run: CommandContext, keys: Keys, when: When) -> None:
    """Hold an event back from a watch, and compact the history past it.

    The compaction is real: no client can read earlier revisions afterwards.
    """
    _inject(run, Faults.compact_watch, keys, when)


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
) -> None:
    """End a lease early, and delete its keys: at once, or when a client gets the lock."""
    named = sum(one is not None for one in (key, prefix, lease))
    if named > 1 or (not named and (nth, times, seed) == (None, None, None)):
        raise ControlError(
            "this command needs one of --key, --prefix and --lease",
            try_=suggest("fault expire --key build"),
        )
    target = key if lease is None else _parse_lease(lease)
    _inject(run, Faults.expire, (target, prefix), When(nth, times, seed, undo_after))


def _parse_lease(text: str) -> int:
    """Return an id as zraft shows it, or as etcdctl does."""
    try:
        return int(text, 16 if len(text) == 16 or text.startswith("0x") else 10)
    except ValueError:
        raise ControlError(
            f'--lease: "{text}" is not the id of a lease', try_=suggest("lease list")
        ) from None
