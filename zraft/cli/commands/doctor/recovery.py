"""`zraft doctor DIR… --new-cluster NAME`: make a new cluster from what is left of a lost one."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

from zraft.cli.commands.backup.restore import print_restored
from zraft.cli.commands.cluster.group import UP_TIMEOUT_MS
from zraft.cli.commands.cluster.up_report import show_progress
from zraft.cli.commands.doctor.replay import replay_options
from zraft.cli.errors import EXIT_OK
from zraft.cli.options import CommandContext
from zraft.cluster.backup.recovery.plan import RecoverySpec, plan_recovery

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
        replay=replay_options(run),
        timeout_ms=start_ms,
    )
    plan = plan_recovery(spec, run.environ, run.out)

    from zraft.cluster.backup.recovery.recover import recover  # a refusal does not need it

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
