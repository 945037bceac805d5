"""Making a new cluster from what is left of a lost one.

The state after the last entry of the best log is saved as a backup next to the clusters, and the
new cluster starts from it. It gets new ids, so no member of the old cluster that comes back can be
taken for one of the new. The old directories are only read.
"""

from collections.abc import Callable

from zraft.cluster.backup.backups import save_backup
from zraft.cluster.backup.recovery.plan import RecoveryPlan
from zraft.cluster.backup.reporter import Reporter
from zraft.cluster.backup.restore import RestoreSpec, plan_restore, restore
from zraft.cluster.backup.results import RestoreResult
from zraft.cluster.backup.scrubbing import Purpose
from zraft.cluster.backup.sources import Source
from zraft.cluster.connect.supervisors.record import recorded_config
from zraft.cluster.lifecycle.up import UpEvent, UpSpec
from zraft.cluster.settings_resolver import Given, resolve_settings
from zraft.errors import ZraftError
from zraft.storage.backups import Settings
from zraft.topology.paths import cluster_dir


def recover(
    plan: RecoveryPlan,
    report: Reporter,
    on_event: Callable[[UpEvent], None] | None = None,
) -> tuple[RestoreResult, Source]:
    """Save the survivor's state as a source, and restore it. Raises as those two steps do."""
    name, path = plan.spec.name, plan.backup_path
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with report.working("saving the best log"):
        backup = save_backup(
            plan.survivor.member.directory,
            path,
            plan.origin,
            index=plan.survivor.last_id.index,
            writing=False,
            skip=plan.spec.skip,
            purpose=Purpose.FINAL,
            progress=report.progress,
            warn=report.warning,
        )
    try:
        # Only now: the settings may import a namesake of the module that had to replay the log.
        settings = _settings(plan, report)
        cluster = UpSpec(
            name=name, nodes=plan.nodes, settings=settings, timeout_ms=plan.spec.timeout_ms
        )
        spec = RestoreSpec(source=Source(backup), cluster=cluster, is_recovery=True)
        return restore(plan_restore(spec, plan.environ), report, on_event), spec.source
    except ZraftError:
        if not (cluster_dir(name, plan.environ) / "cluster.toml").exists():
            path.unlink()  # it would be in the way of the next attempt
        raise


def _settings(plan: RecoveryPlan, report: Reporter) -> Settings:
    """Return the inherited settings, unless ./zraft.toml or variables give others."""
    like = None if plan.inherited is None else recorded_config(plan.inherited)
    resolved = resolve_settings(Given(variables=plan.environ), like=like)
    for key, warning in resolved.warnings.items():
        report.warning(f"{resolved.origins[key]}: {warning}")
    return resolved.settings
