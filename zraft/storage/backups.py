"""Backups: one file with a cluster's state as of one index, to create a new cluster from.

A backup is a snapshot file (`storage.snapshots.format`) with one more section before the others:

    section "backup"   [format, cluster name, state machine's class, directory of its package,
                        settings]

Only format 2 has the settings. A backup without them keeps format 1, which all releases read.

A node never mistakes a backup for a snapshot of its own, because it has another name. `seed_member`
turns it into a snapshot with the identity and membership of the new cluster when it creates a
member's directory. The other sections are copied unchanged: the client sessions with their results,
and the state machine. Index, term and log time continue, so ids that derive from them (a session id
is an index) are never reused.
"""

import contextlib
import io
import os
import stat
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import BinaryIO, NamedTuple

import msgspec

from zraft.core.model import HardState, SnapshotMeta
from zraft.errors import CorruptLogError, DecodeError, ForeignDataError, StorageError
from zraft.inputs.files import shown_path
from zraft.protocol.entries import pack, unpack
from zraft.storage.base import Identity
from zraft.storage.files import OS_FILES, Files
from zraft.storage.scratch import Scratch
from zraft.storage.snapshots.files import GrowingFile, SnapshotDirectory
from zraft.storage.snapshots.format import Chunk
from zraft.storage.snapshots.reader import read_chunks, read_header
from zraft.storage.snapshots.store import SnapshotStore, SnapshotWriter
from zraft.storage.wal import Wal
from zraft.system.files import fsync

FORMAT = 1
WITH_SETTINGS = 2  # the newest format
SECTION = "backup"
SNAPSHOTS = "snap"
WAL = "wal"
PIECE_BYTES = 4 << 20
"""Written between two syncs. No loop waits for them, but a node on the same disk may."""
_REMEDY = "use another copy of it, or another backup"

Settings = dict[str, dict[str, int | bool | str]]


class BackupOrigin(NamedTuple):
    """A backup's description of the cluster it was taken from."""

    cluster: str
    machine: str  # package.module:Class
    directory: str  # where its package was found; "" if it was installed
    settings: Settings | None = None  # by section; None if they were not recorded


class Backup(NamedTuple):
    """An open backup, described by its first and last records."""

    path: Path
    cluster_id: int
    meta: SnapshotMeta
    origin: BackupOrigin


class BackupStream(GrowingFile):
    """An open pipe or file that takes a backup, and cannot take any of it back."""

    def __init__(self, stream: BinaryIO) -> None:
        self.path = Path("-")
        self.size_bytes = 0
        self._stream = stream

    def append(self, data: bytes) -> None:
        """Write at the end."""
        self.size_bytes += len(data)
        with self._as_incomplete():
            self._stream.write(data)

    def sync(self) -> None:
        """Pass everything on. If the stream is a file, make that durable."""
        with self._as_incomplete():
            self._stream.flush()
            with contextlib.suppress(io.UnsupportedOperation):  # it is in memory
                if stat.S_ISREG(os.fstat(self._stream.fileno()).st_mode):
                    fsync(self._stream.fileno())

    @contextlib.contextmanager
    def _as_incomplete(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise _incomplete(f"its stream took no more: {error.strerror or error}") from error


Destination = Path | BackupStream


def _incomplete(why: str) -> StorageError:
    return StorageError(
        "the backup is incomplete", why=why, try_="discard what was written, and save it again"
    )


def check_unused(path: Destination) -> None:
    """Raise StorageError if a backup with this name would replace a file, or follow a part."""
    if isinstance(path, BackupStream):
        if path.size_bytes:
            raise _incomplete("its source was lost after a part had been written")
    elif path.exists():
        raise StorageError(
            f"{path} exists", why="a backup never replaces a file", try_="another name"
        )


def write_backup(
    path: Destination,
    cluster_id: int,
    meta: SnapshotMeta,
    origin: BackupOrigin,
    sections: Iterable[Chunk],
) -> Backup:
    """Write a backup. It appears under its name only when it is complete and durable.

    Raises:
        StorageError: an I/O error, or a file with that name exists.
    """
    check_unused(path)

    def write(file: GrowingFile) -> SnapshotMeta:
        writer = SnapshotWriter(file, Identity(cluster_id, 0), meta, lambda _file, _meta: None)
        writer.write(SECTION, _encode_origin(origin))
        for section, chunk in sections:
            writer.write(section, chunk)
        return writer.finish()

    if isinstance(path, BackupStream):
        return Backup(path.path, cluster_id, write(path), origin)
    with Scratch.within(path.parent) as scratch:
        directory = SnapshotDirectory(path.parent, OS_FILES)
        file = GrowingFile(directory, f"{scratch.name}/backup.tmp", piece_bytes=PIECE_BYTES)
        try:
            written = write(file)
            check_unused(path)  # another command may have been faster
            file.publish(path)
        finally:
            file.drop()
    return Backup(path, cluster_id, written, origin)


def open_backup(path: Path, *, files: Files = OS_FILES) -> Backup:
    """Read and return a backup's metadata.

    Raises:
        CorruptLogError: the file is damaged, or is not a backup (exit 65).
        ForeignDataError: it has a newer format (exit 65).
        StorageError: it cannot be read.
    """
    with as_backup_error(path):
        header = read_header(path, files=files)
        section, chunk = next(read_chunks(path, header.meta, files=files), ("", b""))
    if section != SECTION:
        raise damaged("not a backup", path, "it is a snapshot of one node, or something else")
    try:
        origin = _decode_origin(chunk)
    except DecodeError as error:
        raise damaged("not a backup", path, str(error)) from error
    if origin is None:
        raise ForeignDataError(
            f"{shown_path(path)} is a backup of a newer format",
            why=f"this version of zraft reads formats up to {WITH_SETTINGS}",
            try_="restore it with the version of zraft that wrote it",
        )
    return Backup(path, header.cluster_id, header.meta, origin)


def read_sections(backup: Backup, *, files: Files = OS_FILES) -> Iterator[Chunk]:
    """Yield the chunks of sessions and machine, checking every byte on the way.

    Raises:
        CorruptLogError: the file is damaged; possibly raised only after some chunks.
        StorageError: it cannot be read.
    """
    with as_backup_error(backup.path):
        for section, chunk in read_chunks(backup.path, backup.meta, files=files):
            if section != SECTION:
                yield section, chunk


def seed_member(
    directory: Path,
    identity: Identity,
    start: SnapshotMeta,
    sections: Iterable[Chunk],
    *,
    mark: tuple[str, bytes],
    files: Files = OS_FILES,
) -> None:
    """Put a backup's `sections` into a new member's directory whose log is still empty.

    `start` is the position of that state in the new cluster. `mark` is a section that follows the
    state and marks it as the start of a new cluster.

    Call this before the directory gets its final name: to retry, create the whole directory again.

    Raises:
        CorruptLogError: the backup is damaged.
        StorageError: an I/O error.
    """
    store = SnapshotStore(directory / SNAPSHOTS, identity, files=files)
    store.load()
    writer = store.begin(start)
    with contextlib.ExitStack() as on_failure:
        on_failure.callback(writer.abort)
        for section, chunk in sections:
            writer.write(section, chunk)
        writer.write(*mark)
        meta = writer.finish()
        on_failure.pop_all()
    wal = Wal(directory / WAL, identity, files=files)
    try:
        wal.load()
        wal.save(HardState(meta.term), None)
        wal.sync()
        wal.install(meta)
        wal.sync()
    finally:
        wal.close()


def damaged(what: str, path: Path, why: str, offset: int = 0) -> CorruptLogError:
    """Return the error for a damaged backup."""
    return CorruptLogError(what, path=shown_path(path), offset=offset, why=why, try_=_REMEDY)


@contextlib.contextmanager
def as_backup_error(path: Path) -> Iterator[None]:
    """Report corruption as the backup's, not a member's, because the remedy differs."""
    try:
        yield
    except CorruptLogError as error:
        if error.path == shown_path(path):
            error.advice = (_REMEDY,)
        raise


def _encode_origin(origin: BackupOrigin) -> bytes:
    texts = [origin.cluster.encode(), origin.machine.encode(), origin.directory.encode()]
    if origin.settings is None:
        return pack([FORMAT, *texts])
    return pack([WITH_SETTINGS, *texts, msgspec.json.encode(origin.settings, order="sorted")])


def _decode_origin(chunk: bytes) -> BackupOrigin | None:
    """Return the origin, or None if it has a newer format."""
    fields = unpack(chunk)
    if type(fields) is not list or len(fields) < 4 or type(fields[0]) is not int:
        raise DecodeError("its first section is not an array of four or more")
    if fields[0] > WITH_SETTINGS:
        return None
    if not all(type(field) is bytes for field in fields[1:4]):
        raise DecodeError("its first section has other types")
    try:
        cluster, machine, directory = (field.decode() for field in fields[1:4])
    except UnicodeDecodeError:
        raise DecodeError("its first section is not UTF-8") from None
    if fields[0] < WITH_SETTINGS:
        return BackupOrigin(cluster, machine, directory)
    try:
        settings = msgspec.json.decode(fields[4], type=Settings)
    except IndexError, TypeError, ValueError, msgspec.MsgspecError:
        raise DecodeError("its first section has no valid settings") from None
    return BackupOrigin(cluster, machine, directory, settings)
