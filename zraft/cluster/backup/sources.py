"""What a restore starts from: a backup, a snapshot of etcd, or an SQLite file."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from zraft.advice import quoted
from zraft.cluster.backup.backups import verify_backup
from zraft.cluster.backup.reporter import Reporter
from zraft.cluster.backup.restoring import check_kind, is_sqlite
from zraft.errors import ControlError, ForeignDataError
from zraft.machine.rights.messages import SECRET_BYTES
from zraft.storage.backups import Backup
from zraft.storage.etcd_snapshots.database import is_database
from zraft.storage.files import DiskStep
from zraft.storage.snapshots.format import MAGIC

if TYPE_CHECKING:
    from zraft.cluster.backup.etcd_backups import EtcdBackup
    from zraft.cluster.backup.sqlite.importing import Imported


class Source(NamedTuple):
    """A checked backup, and what it was made of, if that is not a cluster of zraft."""

    backup: Backup
    etcd: EtcdBackup | None = None
    imported: Imported | None = None

    @property
    def has_etcd_users(self) -> bool:
        """Whether a restore takes users from a snapshot of etcd."""
        return self.etcd is not None and self.etcd.has_users


def read_source(
    path: Path,
    report: Reporter,
    *,
    skip_hash_check: bool = False,
    with_users: bool = False,
    extract: Path | None = None,
) -> Source:
    """Check a whole backup or snapshot of etcd. The keywords are the flags of `zraft backup`."""
    check_kind(path)
    with report.working("reading"):
        if not is_database(path):
            return Source(verify_backup(path, report.progress, extract, scans=not skip_hash_check))
        if extract is not None:
            raise ControlError(f"{path} has no files to extract", why="it is a snapshot of etcd")
        from zraft.cluster.backup.etcd_backups import EtcdBackup

        etcd = EtcdBackup(
            path, report.progress, secret=os.urandom(SECRET_BYTES), only_with_auth=not with_users
        )
    if not skip_hash_check:
        etcd.require_hash()
    return Source(etcd.backup, etcd)


def has_known_start(path: Path) -> bool:
    """Return whether a file begins as a backup or a snapshot of etcd does; OSError."""
    with path.open("rb") as file:
        return file.read(len(MAGIC)) == MAGIC or is_database(path)


def check_sqlite(path: Path) -> None:
    """Refuse a file that is no SQLite database, and say what it may be instead."""
    if is_sqlite(path):
        return
    if not path.is_dir():
        check_kind(path)
    with DiskStep("read", path):
        path.open("rb").close()
    raise ForeignDataError(
        f"{path} is not an SQLite database",
        why="it does not begin as one does; it may be SQL, empty, encrypted, or a WAL",
        try_=(
            f"sqlite3 app.sqlite < {quoted(path)}    makes a database from a dump",
            "a backup of zraft or a snapshot of etcd needs no --object",
        ),
    )
