"""The child process of `zraft.cluster.code.trial`: it migrates a backup, and discards it."""

import os
from contextlib import closing
from pathlib import Path

from zraft import clock
from zraft.cluster.backup.backups import COPY_ATTEMPTS, copy_snapshot, origin_of
from zraft.cluster.backup.scrubbing import Purpose
from zraft.cluster.backup.snapshots import TAKE_TIMEOUT_MS, take_snapshots
from zraft.cluster.code.child import serve
from zraft.cluster.code.trial import TrialJob
from zraft.cluster.connect.disks import disk_of
from zraft.cluster.connect.host_settings import with_host_settings
from zraft.cluster.connect.supervisors.record import recorded_config
from zraft.cluster.connect.view import ClusterView, load_access_file
from zraft.errors import ConfigError, Unavailable
from zraft.machine.base import Ctx, stamp_of, stamped
from zraft.machine.object_settings import load_with_build
from zraft.machine.objects.table import fingerprint_of
from zraft.machine.replica import Replica
from zraft.machine.sections import held_for_restore
from zraft.storage.backups import Backup, read_sections
from zraft.topology.paths import read_cluster
from zraft.transport.deadlines import Deadline


def _try(job: TrialJob) -> list[str]:
    link, path = Path(os.fsdecode(job.link)), Path(os.environ["TMPDIR"], "trial.zbak")
    load_access_file(link.name, os.environ)
    view = ClusterView(link, read_cluster(link), os.environ)
    settings = recorded_config(with_host_settings(view, job.node)).machine
    machine, objects, _ = load_with_build(settings)
    with closing(Replica(machine, objects=objects)) as replica:
        if fingerprint_of(replica.classes) != job.shape:
            raise ConfigError("this command imports other classes than those to deploy")
        _restore(replica, _save(view, job, path))
        path.unlink()
        return run_due_migrations(replica)


def _save(view: ClusterView, job: TrialJob, path: Path) -> Backup:
    """Copy a snapshot. A replay of the log would run old commands with the new code."""
    origin = origin_of(with_host_settings(view, job.node))
    for _ in range(COPY_ATTEMPTS):
        take_snapshots(view, [job.node], Deadline(TAKE_TIMEOUT_MS), lambda _text: None)
        with disk_of(view, job.node, "snapshots") as directory:
            if backup := copy_snapshot(
                directory, path, origin, index=job.index, purpose=Purpose.TEMPORARY
            ):
                return backup
    raise Unavailable(
        f"checkpoints have replaced each snapshot of {job.node} before it was copied",
        try_="the same command again",
    )


def _restore(replica: Replica, backup: Backup) -> None:
    meta = backup.meta
    replica.restore(
        Ctx(meta.index, meta.term, meta.log_time_ms),
        held_for_restore(read_sections(backup), meta, runs_users_code=replica.runs_users_code),
    )


def run_due_migrations(replica: Replica) -> list[str]:
    """Migrate the tables of a replica that is then discarded; return the failures."""
    index, term, log_time_ms = replica.applied
    databases = [] if replica.durables is None else replica.durables.databases
    for database in databases:
        if 0 < database.version < database.newest_version:
            position = index + 1, term, log_time_ms
            version = database.describe_installed(database.newest_version, database.level)
            database.migrate(version, stamped(position, stamp_of(clock.wall_time_ns())))
    return [database.failed_migration for database in databases if database.failed_migration]


if __name__ == "__main__":
    serve(TrialJob, _try)
