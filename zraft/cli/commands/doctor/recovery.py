"""`zraft doctor DIR… --replay` and `--new-cluster NAME`: their specs and their reports."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

from zraft.advice import suggest
from zraft.cli.commands.backup.restore import print_restored
from zraft.cli.commands.cluster.group import UP_TIMEOUT_MS
from zraft.cli.commands.cluster.up_report import show_progress
from zraft.cli.errors import EXIT_CHECK_FAILED, EXIT_OK
from zraft.cli.options import CommandContext
from zraft.cluster.backup.recovery.plan import RecoverySpec, plan_recovery
from zraft.cluster.backup.recovery.replay import ENTRY_TIMEOUT_MS
from zraft.cluster.doctor.reports import replay_best, replay_options
lazy from zraft.cluster.backup.recovery.recover import recover

if TYPE_CHECKING:
    from zraft.storage.survivors import SurvivorComparison


def recover_cluster(
    run: CommandContext,
    comparison: SurvivorComparison,
    name: str,
    *,
    nodes: int | None,
    accept_loss: bool,
    skip: Sequence[int] = (),
) -> int:
    """Make the new cluster `name` from the best of the survivors' logs, and report it."""
    start_ms = run.timeout_ms(UP_TIMEOUT_MS)
    if skip:  # `--timeout` says when an entry counts as endless, and that may be very soon
        start_ms = max(UP_TIMEOUT_MS, start_ms)
    spec = RecoverySpec(
        comparison=comparison,
        name=name,
        nodes=nodes,
        accept_loss=accept_loss,
        skip=skip,
        replay=replay_options(run.timeout_ms(ENTRY_TIMEOUT_MS)),
        timeout_ms=start_ms,
    )
    plan = plan_recovery(spec, run.environ, run.out)

    run.cluster = name  # from here on, advice is for the new cluster
    run.out.render = run.advisor.render
    restored, source = recover(plan, run.out, partial(show_progress, run.out))
    print_restored(run, restored, source)
    index, best, path = source.backup.meta.index, plan.survivor, plan.backup_path
    if index > best.last_id.index:
        run.out.warning(
            f"the tables have the commands up to entry {index}, but keys, leases and"
            f" sessions only those up to entry {best.last_id.index}, where the log ends"
        )
    run.out.hint(f"the recovered state is also in {path}; the old directories are unchanged")
    run.out.warning(
        f'keep the old members stopped: a majority of them would go on as "{best.member.cluster}",'
        " a second cluster that takes writes"
    )
    return EXIT_OK


def report_replay(
    run: CommandContext, comparison: SurvivorComparison, directories: Sequence[str]
) -> int:
    """Replay the best log, print what stops it, and return the exit code."""
    result, fatal, changed = replay_best(comparison, run.timeout_ms(ENTRY_TIMEOUT_MS), run.out)
    skips = [word for one in fatal for word in ("--skip-entry", str(one.log_index))]
    repair = suggest("doctor", *directories, new_cluster="rescued", cluster="").with_flags(*skips)

    def human() -> None:
        out = run.out
        if changed is not None:
            out.line(f"{out.paint('✗', 'red')} {changed.what}: {changed.why}")
            deploy = suggest("cluster deploy", cluster=comparison.best.member.cluster)
            out.hint("undo the change, start the cluster, and then: " + deploy)
            return
        for one in fatal:
            out.line(f"{out.paint('✗', 'red')} {one}")
        which = "all other entries" if fatal else "all entries"
        replayed = f"{which} of {result.node} apply, up to index {result.last_index}"
        out.line(f"{out.paint('✓', 'green')} {replayed}")
        if any(entry.is_migration for entry in fatal):
            out.hint("take the script out of `schema`, or correct it, and then: " + repair)
        elif fatal:
            out.hint("correct the state machine and start the cluster again, or: " + repair)

    run.out.result(result, human)
    return EXIT_OK if result.ok else EXIT_CHECK_FAILED
