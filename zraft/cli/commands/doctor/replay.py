"""`zraft doctor DIR… --replay`: report the log entries that stop a state machine."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import msgspec

from zraft.advice import suggest
from zraft.cli.errors import EXIT_CHECK_FAILED, EXIT_OK
from zraft.cli.options import CommandContext
from zraft.cluster.backup.recovery.plan import lost_origin
from zraft.cluster.backup.recovery.replay import ENTRY_TIMEOUT_MS, ReplayOptions, find_fatal_entries
from zraft.cluster.doctor.entries import describe_entry
from zraft.errors import ChangedResultError
from zraft.protocol.results import Result

if TYPE_CHECKING:
    from zraft.storage.survivors import SurvivorComparison


class FatalRow(msgspec.Struct):
    """An entry that stops the state machine, and how."""

    index: int
    command: str
    effect: str


class Replay(Result, tag="zraft.doctor.replay/1", kw_only=True):
    """What stops the best log. `changed`: the code computes another result than it once did."""

    node: str
    last_index: int
    fatal: list[FatalRow]
    changed: str | None


def replay_options(run: CommandContext) -> ReplayOptions:
    """Return options by which `--timeout` limits each entry, and commands read as in a log."""
    return ReplayOptions(
        run.timeout_ms(ENTRY_TIMEOUT_MS), lambda payload: describe_entry(payload, {}).text
    )


def report_replay(
    run: CommandContext, comparison: SurvivorComparison, directories: Sequence[str]
) -> int:
    """Replay the best log, print what stops it, and return the exit code."""
    best, origin = comparison.best, lost_origin(comparison)
    changed: ChangedResultError | None = None
    try:
        fatal = find_fatal_entries(best, origin, replay_options(run), run.out)
    except ChangedResultError as error:
        fatal, changed = [], error
    skips = [word for one in fatal for word in ("--skip-entry", str(one.log_index))]
    repair = suggest("doctor", *directories, new_cluster="rescued", cluster="").with_flags(*skips)
    result = Replay(
        ok=not (fatal or changed),
        node=best.member.name,
        last_index=best.last_id.index,
        fatal=[FatalRow(one.log_index, one.command, one.effect) for one in fatal],
        changed=None if changed is None else changed.what,
    )

    def human() -> None:
        out = run.out
        if changed is not None:
            out.line(f"{out.paint('✗', 'red')} {changed.what}: {changed.why}")
            deploy = suggest("cluster deploy", cluster=best.member.cluster)
            out.hint("undo the change, start the cluster, and then: " + deploy)
            return
        for one in fatal:
            out.line(f"{out.paint('✗', 'red')} {one}")
        which = "all other entries" if fatal else "all entries"
        replayed = f"{which} of {best.member.name} apply, up to index {best.last_id.index}"
        out.line(f"{out.paint('✓', 'green')} {replayed}")
        if any(entry.is_migration for entry in fatal):
            out.hint("take the script out of `schema`, or correct it, and then: " + repair)
        elif fatal:
            out.hint("correct the state machine and start the cluster again, or: " + repair)

    run.out.result(result, human)
    return EXIT_CHECK_FAILED if fatal or changed else EXIT_OK
