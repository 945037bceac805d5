"""What a restore starts from: a backup, a snapshot of etcd, or an SQLite file."""

from __future__ import annotations

import contextlib
import os
import re
from itertools import takewhile
from pathlib import Path
from typing import NamedTuple

from zraft.advice import Text, quoted, suggest
from zraft.cluster.backup.backups import has_digest, keys_in, verify_backup
from zraft.cluster.backup.reporter import Reporter
from zraft.cluster.backup.results import VerifyResult, backup_fields
from zraft.errors import ControlError, CorruptLogError, ForeignDataError, StorageError
from zraft.inputs.files import packing_of, shown_path, typed_path
from zraft.machine.rights.messages import SECRET_BYTES
from zraft.machine.rights.table import UserTable
from zraft.machine.sections import MACHINE, USERS
from zraft.storage.backups import Backup, read_sections
from zraft.storage.etcd_snapshots.database import is_database
from zraft.storage.files import DiskStep
from zraft.storage.snapshots.format import MAGIC
from zraft.topology.addresses import KnownKey
lazy from zraft.cluster.backup.etcd_backups import EtcdBackup
lazy from zraft.cluster.backup.sqlite.importing import Imported

_SQLITE_HEAD = b"SQLite format 3\0"
_ETCDCTL_JSON = re.compile(rb'\s*\{\s*"header"\s*:')


class Source(NamedTuple):
    """A checked backup, and what it was made of, if that is not a cluster of zraft."""

    backup: Backup
    etcd: EtcdBackup | None = None
    imported: Imported | None = None

    @property
    def has_etcd_users(self) -> bool:
        """Whether a restore takes users from a snapshot of etcd."""
        return self.etcd is not None and self.etcd.has_users

    @property
    def keys(self) -> list[KnownKey]:
        """The access keys that are valid after a restore."""
        return [] if self.etcd else keys_in(self.backup)

    @property
    def has_auth(self) -> bool:
        """Whether etcd's authentication is enabled after a restore."""
        if self.etcd is not None:
            return self.etcd.has_users and self.etcd.snapshot.has_auth
        tables = takewhile(lambda section: section[0] != MACHINE, read_sections(self.backup))
        return UserTable.thaw(chunk for name, chunk in tables if name == USERS).is_enabled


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
            raise ControlError(
                f"{shown_path(path)} has no files to extract", why="it is a snapshot of etcd"
            )
        from zraft.cluster.backup.etcd_backups import EtcdBackup

        etcd = EtcdBackup(
            path, report.progress, secret=os.urandom(SECRET_BYTES), only_with_auth=not with_users
        )
    if not skip_hash_check:
        etcd.require_hash()
    return Source(etcd.backup, etcd)


def verify_result(source: Source, extract: Path | None) -> VerifyResult:
    """Describe what `read_source` has checked, and has extracted into a directory."""
    backup, etcd = source.backup, source.etcd
    result = VerifyResult(
        **backup_fields(backup),
        keys=source.keys,
        compared="state" if has_digest(backup) else "results",
        etcd=etcd.summary() if etcd else None,
    )
    if etcd is not None:
        result.compared = "hash" if etcd.snapshot.sha256 else "structure"
    if extract is not None:
        result.extracted = [str(file) for file in sorted(extract.rglob("*")) if file.is_file()]
    return result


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
        f"{shown_path(path)} is not an SQLite database",
        why="it does not begin as one does; it may be SQL, empty, encrypted, or a WAL",
        try_=(
            f"sqlite3 app.sqlite < {quoted(typed_path(path))}    makes a database from a dump",
            "a backup of zraft or a snapshot of etcd needs no --object",
        ),
    )


def check_kind(path: Path) -> None:
    """Refuse what is easily mistaken for a backup, and name the command that fits it.

    Raises:
        StorageError: a directory or a pipe (exit 74).
        CorruptLogError: a compressed file, or the output of etcdctl (exit 65).
    """
    if os.path.isdir(path):  # noqa: PTH112  # Path's raises on EACCES
        raise StorageError(
            f"{path} is a directory, not a backup",
            why="a backup of zraft and a snapshot of etcd are single files",
            try_=(
                "etcdctl snapshot save snapshot.db    makes one from a running etcd",
                suggest(
                    "backup restore",
                    _etcd_database(path),
                    skip_hash_check=True,
                    note="reads the data of a stopped etcd, perhaps without its last writes",
                ),
                suggest("backup save FILE", note="makes one from a cluster of zraft"),
            ),
        )
    if os.path.exists(path) and path.is_fifo():  # noqa: PTH110  # the same
        raise StorageError(
            "a backup cannot be read from a pipe by its name",
            why="it is read more than once",
            try_=("cat > FILE    stores it; then give that file", "or give - for standard input"),
        )
    typed = typed_path(path)
    if (packing := packing_of(path)) is not None:
        why, unpacker = packing
        try_: list[Text] = [f"{unpacker} {quoted(typed)} > FILE    unpacks it"]
    elif _ETCDCTL_JSON.match(_head_of(path)):
        why = "it is JSON, as etcdctl get -w json prints it"
        try_ = [suggest("kv import", typed, note="adds its keys to a running cluster")]
    elif is_sqlite(path):
        why = "it is an SQLite database"
        try_ = [
            suggest("backup restore", typed, object="MODULE:CLASS", note="imports its rows"),
            suggest("sqlite import NAME", typed, note="imports it for zraft.sqlite"),
        ]
    else:
        return
    raise CorruptLogError("not a backup", path=shown_path(path), offset=0, why=why, try_=(*try_,))


def _etcd_database(directory: Path) -> Path:
    """Return where etcd has its database, given its data directory or one inside that."""
    places = [directory / one for one in ("member/snap/db", "snap/db", "db", "../snap/db")]
    return next(filter(os.path.isfile, places), places[0])


def is_sqlite(path: Path) -> bool:
    """Return whether a file begins as an SQLite database does."""
    return _head_of(path).startswith(_SQLITE_HEAD)


def _head_of(path: Path) -> bytes:
    with contextlib.suppress(OSError):
        if path.is_file():
            with path.open("rb") as file:
                return file.read(64)
    return b""
