"""An SQLite file as the source of a restore: first the checks, then a temporary backup."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from zraft.cluster.backup.reporter import Reporter
from zraft.cluster.backup.restore import check_restorable
from zraft.cluster.backup.scratch import scratch_directory, scratch_path
from zraft.cluster.backup.sources import Source
from zraft.cluster.backup.sqlite.importing import BACKUP_NAME, database_class, import_sqlite
from zraft.config import Machine
from zraft.errors import NotRunning
from zraft.machine.object_settings import with_objects
from zraft.topology.paths import read_cluster_file


class ImportPlan(NamedTuple):
    """Which file goes into which class, and where its temporary backup will be."""

    path: Path
    machine: Machine
    scratch: Path


def plan_import(
    path: Path, class_name: str, link: Path, *, directory: str | None, nodes: int | None
) -> ImportPlan:
    """Check the class, and the place of the cluster at `link`. Nothing is created."""
    machine = with_objects(Machine(), [class_name])
    database_class(machine)
    scratch = scratch_path(link, directory)
    older = scratch.with_name(scratch_path(link, None).name)  # 0.10.0 took this also with --dir
    with suppress(NotRunning):
        if read_cluster_file(link).restored_from == str(older / BACKUP_NAME):
            scratch = older
    check_restorable(link, path, nodes, converted=scratch / BACKUP_NAME)
    return ImportPlan(path, machine, scratch)


@contextmanager
def imported_source(plan: ImportPlan, report: Reporter) -> Iterator[Source]:
    """Convert the file to a backup that lasts as long as the block."""
    with scratch_directory(plan.scratch, report):
        with report.working("importing"):
            imported = import_sqlite(plan.path, plan.machine, plan.scratch, report.progress)
        yield Source(imported.backup, imported=imported)
