"""A database becomes a file. The export reads one snapshot, so it delays no writer."""

import os
from collections.abc import Iterable
from contextlib import ExitStack
from pathlib import Path

from zraft.advice import quoted
from zraft.cluster.backup.continuous.destinations import Destination
from zraft.cluster.backup.continuous.fetch import FetchResult, FetchSpec, fetch
from zraft.cluster.backup.reporter import Reporter
from zraft.errors import Conflict, LockedError, StorageError
from zraft.inputs.units import rounded_size
from zraft.sqlite.admin import wal_mode
from zraft.sqlite.admin.backed_up import BackedUpDatabase
from zraft.sqlite.admin.failures import explained, file_error
from zraft.sqlite.admin.past import Period, find_period
from zraft.sqlite.admin.pinned import blocks_of, newest_snapshot, pinned_at
from zraft.sqlite.admin.scrubbing import scrub
from zraft.sqlite.store.database import StoredDatabase
from zraft.sqlite.store.layout import BLOCK_BYTES
from zraft.storage.files import DiskStep
from zraft.storage.scratch import Scratch
from zraft.system.filesystem import replacing


def check_target(path: Path) -> bool:
    """Refuse a path that cannot take a database; return whether a file is there."""
    with DiskStep("write", path, file_error):
        exists = path.exists()
        if exists and not path.is_file():
            why = "it is a directory" if path.is_dir() else "it is a pipe or a device"
            raise StorageError(f"{path} is not a file", why=why, try_="name a file, such as app.db")
    for suffix in ("-wal", "-journal"):
        if os.path.lexists(log := os.path.realpath(path) + suffix):
            raise LockedError(
                f"{log} is in the way; nothing was exported",
                why="SQLite would apply it to the new file, and bring old rows back",
                try_=(
                    "export to another name",
                    f"or stop the program that uses {quoted(path)}, and delete {quoted(log)}",
                ),
            )
    return exists


def export_file(
    database: StoredDatabase,
    path: Path,
    report: Reporter,
    *,
    may_replace: bool,
    before_us: int | None = None,
) -> tuple[int, Period | None]:
    """Write a file that appears only once it is whole; return its size, and the period found."""
    with report.working("exporting"), explained(database.name, "nothing was exported"):
        period = None if before_us is None else find_period(database, before_us)
        snapshot = pinned_at(database, period.revision) if period else newest_snapshot(database)
        size, in_wal_mode = snapshot.head.size, wal_mode.is_marked(database, snapshot)
        _write(path, blocks_of(database, snapshot), size, report, in_wal_mode, may_replace)
    return size, period


def export_from_backup(
    backup: Path, name: str, path: Path, report: Reporter, *, may_replace: bool
) -> BackedUpDatabase:
    """Do the same with a database in a backup, and return that."""
    with report.working("exporting"):
        found = BackedUpDatabase(backup, name, report)
        _write(path, found.blocks(), found.head.size, report, found.is_in_wal_mode, may_replace)
    return found


def export_from_copy(
    destination: Destination,
    name: str,
    path: Path,
    report: Reporter,
    *,
    may_replace: bool,
    before_us: int | None,
    chain: str | None,
) -> tuple[BackedUpDatabase, FetchResult]:
    """Do the same with a continuous copy. Raises as `fetch` does."""
    with Scratch.within(path.absolute().parent) as scratch:  # $TMPDIR is often in memory
        spec = FetchSpec(
            destination=destination,
            path=scratch / "copy.zbak",
            before_us=before_us,
            chain=chain,
            is_temporary=True,
        )
        fetched = fetch(spec, report)
        return export_from_backup(spec.path, name, path, report, may_replace=may_replace), fetched


def _write(
    path: Path,
    blocks: Iterable[bytes],
    size: int,
    report: Reporter,
    in_wal_mode: bool,
    may_replace: bool,
) -> None:
    total = rounded_size(size)
    target = Path(os.path.realpath(path))
    new = target.with_name(f".zraft-export-{os.urandom(8).hex()}")
    with (
        DiskStep("write", path, file_error),
        ExitStack() as at_the_end,
        replacing(target, temporary=new.name) as write,
    ):
        at_the_end.callback(new.unlink, missing_ok=True)
        for number, block in enumerate(blocks):
            done = number * BLOCK_BYTES
            report.progress(f"exported {rounded_size(done)} of {total}")
            write(block[: size - done])
        report.progress("erasing the remains of deleted rows")
        if damage := scrub(new):
            report.warning(f"the database is damaged, so {path} keeps deleted rows: {damage}")
        if in_wal_mode:
            wal_mode.turn_on(new)
        # A program may have made the file meanwhile, or opened the old one.
        if check_target(path) and not may_replace:
            raise Conflict(f"{path} exists; nothing was exported", try_="--yes overwrites it")
