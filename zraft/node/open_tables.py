"""Tells database files that a crash has left from a copy of open ones, which may be torn.

SQLite joins a main file with any WAL beside it. Only a scan shows whether they belong together, and
that is too slow for each restart. So while a node has them open, a file beside them says which
files they are. Tables without that record were closed cleanly, or are those of an earlier release.
"""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from zraft.events.spec import EventReporter
from zraft.faults.sqlite_files import FILE_NAME, wal_of
from zraft.machine.sections import CHECKPOINT
from zraft.storage.directory import MEMBER_FILE, Member
from zraft.storage.files import Files
from zraft.storage.snapshots.store import SnapshotStore
from zraft.storage.state_directories import StateDirectories
from zraft.system.filesystem import replacing

OPEN_FILE = "open"
FORMAT = 1  # a record of another format costs only a scan


class NodeDirectories(StateDirectories):
    """Also implements `zraft.machine.durable.directories.DetectsCopies`."""

    def __init__(
        self,
        member: Member,
        files: Files,
        locate: Callable[[Path], Path],
        store: SnapshotStore,
        report: EventReporter,
    ) -> None:
        super().__init__(member.directory, member.identity, files, locate)
        self._store = store
        self._report = report

    def is_copy(self, directory: Path) -> bool:
        """Return whether the tables were left open, and are other files than they were then."""
        record = directory / OPEN_FILE
        return record.exists() and record.read_bytes() != _identity(directory)

    def on_opened(self, directory: Path) -> None:
        """Record that these files are one state."""
        record = directory / OPEN_FILE
        if not record.exists() or self.is_copy(directory):
            with replacing(record) as write:
                write(_identity(directory))

    def on_closing(self, directory: Path) -> None:
        """Delete the record, unless the files were replaced while they were open."""
        with suppress(OSError):  # a record that stays costs only a scan
            if not self.is_copy(directory):
                (directory / OPEN_FILE).unlink()

    def can_rebuild(self) -> bool:
        """Return whether the snapshot and the log have all rows. A checkpoint has none."""
        newest = self._store.newest
        return newest is None or next(self._store.read(newest))[0] != CHECKPOINT

    def on_rebuilding(self, directory: Path, why: str) -> None:
        """Warn that damaged tables are about to be deleted."""
        self._report("tables.rebuilding", path=str(directory / FILE_NAME), reason=why)


def _identity(directory: Path) -> bytes:
    """Leave out the device, whose number may change with a reboot."""
    tables = directory / FILE_NAME
    try:
        # An unpacked archive may get the old inode numbers again, but no tool can set a ctime.
        changed_ns = (directory.parents[1] / MEMBER_FILE).stat().st_ctime_ns
        inodes = tables.stat().st_ino, wal_of(tables).stat().st_ino
        return b"%d %d %d %d\n" % (FORMAT, *inodes, changed_ns)
    except FileNotFoundError:
        return b"incomplete\n"
