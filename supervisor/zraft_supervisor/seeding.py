"""Gives the new members of a restored cluster the state of a backup, or of a snapshot of etcd."""

import os
from collections.abc import Callable, Iterator
from pathlib import Path

from zraft import clock
from zraft.cluster.backup.etcd_backups import EtcdBackup
from zraft.config import BUILT_IN_MACHINE
from zraft.errors import ForeignDataError, StorageError
from zraft.machine.sections import (
    MARK,
    MOVED,
    MOVED_TO,
    Section,
    held_for_restore,
    in_new_cluster,
    moved_to,
)
from zraft.protocol.supervisor import Progress
from zraft.storage.backups import SNAPSHOTS, open_backup, read_sections, seed_member
from zraft.storage.directory import Member
from zraft.storage.etcd_snapshots.database import is_database
from zraft.storage.snapshots.reader import read_header

REPORT_MS = 250


class Seeder:
    """An open backup. Its methods raise StorageError, or a subclass if the file is unusable."""

    def __init__(
        self,
        path: Path,
        name: str,
        report: Callable[[Progress], None],
        *,
        revision: int = 0,
        secret: bytes = b"",
        converted: Path | None = None,
    ) -> None:
        """`report` gets the progress: under `name` until a member is seeded.

        The store begins at `revision`; with 0, the first leader chooses. `secret` and `converted`:
        see `EtcdBackup`.
        """
        if not os.path.lexists(path):  # an import deletes its temporary backup when it ends
            raise StorageError(
                "the restore of this cluster is not finished",
                why=f"it needs {path}, which is gone",
                try_="repeat the command that began the restore or the import",
            )
        self._mark = moved_to(revision) if revision else MARK
        self._name = name
        self._report = report
        self._due_ms = clock.now_ms() + REPORT_MS
        self._path = path
        self._secret = secret
        self._open(converted if converted and converted.exists() else path)
        self._start = in_new_cluster(self._backup.meta)

    def _open(self, path: Path) -> None:
        is_etcd = is_database(path)
        self._etcd = EtcdBackup(path, self._tell, secret=self._secret) if is_etcd else None
        self._backup = open_backup(path) if self._etcd is None else self._etcd.backup

    def check_seeded(self, directory: Path) -> None:
        """Refuse to continue if an interrupted restore gave a member another state."""
        for snapshot in (directory / SNAPSHOTS).glob("*.snap"):
            if read_header(snapshot).meta.digest != self._start.digest:
                raise ForeignDataError(
                    f"{self._path} was replaced since its restore was interrupted",
                    why=f"{directory.name} has the state of the earlier file",
                    try_="put that file back, or delete this cluster and restore again",
                )

    def seed(self, member: Member, directory: Path) -> None:
        """Put the state into a member's directory, whose log is still empty."""
        self._name = member.name
        if not self._backup.path.exists():  # a command that is interrupted deletes its conversion
            self._open(self._path)
            if in_new_cluster(self._backup.meta).digest != self._start.digest:
                raise StorageError(f"{self._path} was replaced during its restore")
        start = self._start._replace(configuration=member.configuration)
        runs_users_code = self._backup.origin.machine != BUILT_IN_MACHINE
        sections = held_for_restore(self._sections(), start, runs_users_code=runs_users_code)
        seed_member(directory, member.identity, start, sections, mark=self._mark)

    def _sections(self) -> Iterator[Section]:
        backup, copied_bytes = self._backup, 0
        for section in read_sections(backup) if self._etcd is None else self._etcd.sections():
            self._tell(f"copying the backup, {100 * copied_bytes // backup.meta.size_bytes} %")
            copied_bytes += len(section[1])
            if section[0] not in {MOVED, MOVED_TO}:  # of a cluster that never applied an entry
                yield section

    def _tell(self, message: str) -> None:
        if clock.now_ms() >= self._due_ms:
            self._due_ms = clock.now_ms() + REPORT_MS
            self._report(Progress(step="recovering", name=self._name, message=message))
