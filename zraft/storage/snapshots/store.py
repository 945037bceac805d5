"""The snapshots of one member, each published atomically.

    snap/<index, 20 digits>-<term>.snap    the newest, and the one before it until that is complete
    snap/writing.tmp                       one that this node takes
    snap/incoming.tmp                      one that a peer sends

A snapshot is written in small pieces, each synced. Then the file is renamed and the directory
synced, and only then are older snapshots deleted. So whenever a crash happens, the directory holds
a complete snapshot if it ever held one. A snapshot is never changed in place, because a crash
between clearing and rewriting would lose both.

Layout of the file: `storage.snapshots.format`. How snapshot and log are combined at a start:
`storage.recovery`. See also docs/internals/protocol.md, "Snapshots".
"""

import contextlib
import zlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from zraft.core.model import EntryId, SnapshotMeta
from zraft.errors import CorruptLogError, DecodeError, StorageError, VersionError
from zraft.events.spec import EventReporter
from zraft.storage.base import Identity, no_report
from zraft.storage.files import OS_FILES, SUFFIX_TEMPORARY, Files, is_gone
from zraft.storage.snapshots.files import GrowingFile, SnapshotDirectory
from zraft.storage.snapshots.format import (
    END_BYTES,
    FORMAT,
    MAX_SECTION_BYTES,
    Chunk,
    NewerFormat,
    RecordType,
    SnapshotDamage,
    SnapshotParser,
    encode_end,
    encode_record,
    encode_start,
    snapshot_name,
)
from zraft.storage.snapshots.reader import (
    SnapshotReader,
    read_chunks,
    read_snapshot_meta,
    verify_snapshot,
)

WRITING_NAME = f"writing{SUFFIX_TEMPORARY}"
INCOMING_NAME = f"incoming{SUFFIX_TEMPORARY}"

type Publish = Callable[[GrowingFile, SnapshotMeta], None]
"""Renames a complete file to its final name and makes it the newest snapshot."""


class IncomingKey(NamedTuple):
    """What identifies a snapshot that is sent: if all four are equal, so are the bytes."""

    index: int  # type: ignore[assignment]  # a field, not tuple.index
    term: int
    size_bytes: int
    crc: int


class SnapshotStore:
    """The directory `snap/` of a member. Its single owner must hold the member's lock."""

    def __init__(
        self,
        directory: Path,
        identity: Identity,
        *,
        files: Files = OS_FILES,
        report: EventReporter = no_report,
        on_checked: Callable[[], None] | None = None,
        locate: Callable[[Path], Path] = Path,
    ) -> None:
        """`load` calls `on_checked` after each chunk that it has verified.

        `locate` tells where a file is after a move, for the calls that `files` does not have.
        """
        self.directory = directory
        self.identity = identity
        self.newest: SnapshotMeta | None = None
        """The newest complete snapshot, according to `load` and to what was finished since."""
        self.damaged: list[CorruptLogError] = []
        """Snapshots newer than that one, and what is wrong with them."""
        self._directory = SnapshotDirectory(directory, files)
        self._files = files
        self._report = report
        self._on_checked = on_checked
        self._locate = locate
        self._writer: SnapshotWriter | None = None
        self._replaced: list[Path] = []  # set aside, to be freed
        self._readers: list[SnapshotReader] = []  # open ones, when last checked
        self._incoming: IncomingSnapshot | None = None
        self._unusable: SnapshotMeta | None = None  # by identity: its replacement may be equal

    # ------------------------------------------------------------------------------------- reading

    def load(self) -> SnapshotMeta | None:
        """Return the newest complete snapshot; delete older ones and unfinished files.

        If newer ones are damaged, `damaged` lists them and nothing is deleted. `recover`, which
        knows the log, decides whether an older one will do. The snapshot that this returns is
        durable.

        Raises:
            ForeignDataError: a snapshot belongs to another cluster, or has a newer format.
            StorageError: an I/O error.
        """
        self._directory.delete_temporary()
        self._directory.sync()  # after kill -9, a name may exist only in the page cache
        for path in reversed(self._directory.snapshots()):
            try:
                self.newest = verify_snapshot(
                    path, self.identity, files=self._files, on_chunk=self._on_checked
                )
            except CorruptLogError as error:
                self.damaged.append(error)
                self._report(
                    "snapshot.damaged", path=str(path), offset=error.offset, reason=error.why
                )
            else:
                break
        if self.newest is not None and not self.damaged:
            self._directory.delete_all_but(self._path(self.newest))
        return self.newest

    def lacks(self, index: int) -> bool:
        """Return whether the newest snapshot ends at `index`, and its file is gone or damaged."""
        if self.newest is None or self.newest.index != index:
            return False
        if self.newest is self._unusable:
            return True
        with contextlib.suppress(StorageError):
            return self._path(self.newest) not in self._directory.snapshots()
        return True

    def on_damage(self, meta: SnapshotMeta, error: CorruptLogError) -> None:
        """Report what the reader of a snapshot has found. If it is the newest, `lacks` says so."""
        self._report("snapshot.damaged", path=error.path, offset=error.offset, reason=error.why)
        if meta is self.newest:
            self._unusable = meta

    def on_unreadable(self, meta: SnapshotMeta, error: StorageError, offset: int) -> None:
        """Treat a snapshot as damaged, because the disk has refused to open or read it."""
        path = str(self._path(meta))
        self.on_damage(meta, CorruptLogError(error.what, path=path, offset=offset, why=error.why))

    def read(self, meta: SnapshotMeta) -> Iterator[Chunk]:
        """Yield section and bytes of each chunk, as written, reading piece by piece.

        Raises:
            CorruptLogError: the file is damaged; possibly raised only after some chunks.
            StorageError: an I/O error.
        """
        return read_chunks(self._path(meta), meta, files=self._files)

    def reader(self, meta: SnapshotMeta) -> SnapshotReader:
        """Open a snapshot for sending. It stays readable when a newer one replaces it.

        Raises:
            StorageError: an I/O error, or the file is gone.
        """
        reader = SnapshotReader(self._path(meta), meta, self._files)
        self._readers = [*filter(lambda reader: reader.is_open, self._readers), reader]
        return reader

    # ------------------------------------------------------------------------------------- writing

    def begin(self, meta: SnapshotMeta) -> SnapshotWriter:
        """Start a file for the state after (index, term); size and CRC of `meta` do not matter.

        This drops one that is still being written.

        Raises:
            StorageError: an I/O error.
        """
        if self._writer is not None:
            self._writer.abort()
        file = self._new_file(WRITING_NAME, stays_cached=False)  # rarely read
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(file.drop)
            self._writer = SnapshotWriter(file, self.identity, meta, self._publish)
            on_failure.pop_all()
        return self._writer

    def receive(self, index: int, term: int, size_bytes: int, crc: int) -> IncomingSnapshot:
        """Start a file that a peer sends, or resume the current one.

        It resumes if all four arguments are the same, whichever peer sends now. Otherwise it drops
        what was received so far.

        Raises:
            StorageError: an I/O error.
        """
        key = IncomingKey(index, term, size_bytes, crc)
        incoming = self._incoming
        if incoming is not None:
            if incoming.key == key and incoming.is_open:
                return incoming
            incoming.abort()
        file = self._new_file(INCOMING_NAME, stays_cached=True)
        self._incoming = IncomingSnapshot(file, self.identity, key, self._publish)
        return self._incoming

    def _new_file(self, name: str, *, stays_cached: bool) -> GrowingFile:
        self._directory.names()  # creates the directory again if it was deleted
        return GrowingFile(self._directory, name, stays_cached=stays_cached)

    def lost_snapshot(self, is_gone: Callable[[Path], bool] = is_gone) -> Path | None:
        """Return the newest snapshot's path, if someone else has deleted it."""
        path = None if self.newest is None else self._path(self.newest)
        return path if path is not None and is_gone(path) else None

    def damaged_snapshot(self) -> Path | None:
        """Return the newest snapshot's path, if a read has found damage in it."""
        newest = self.newest
        return self._path(newest) if newest is not None and newest is self._unusable else None

    def check_size(self) -> None:
        """Notice that the newest snapshot was emptied or cut short, without reading it."""
        if self.newest is None or self.newest is self._unusable:
            return
        path = self._path(self.newest)
        with contextlib.suppress(OSError):
            if (size_bytes := self._locate(path).stat().st_size) != self.newest.size_bytes:
                why = f"it was written with {self.newest.size_bytes} bytes"
                error = CorruptLogError("its end", path=str(path), offset=size_bytes, why=why)
                self.on_damage(self.newest, error)

    def modified_ns(self) -> int:
        """Return when the newest snapshot's file was last written to; 0 if there is none."""
        with contextlib.suppress(OSError):
            if self.newest is not None:
                return self._locate(self._path(self.newest)).stat().st_mtime_ns
        return 0

    def verify_newest(self) -> Iterator[None]:
        """Read the newest snapshot, a chunk in each step. If that fails, it counts as damaged."""
        newest = self.newest
        if newest is None:
            return
        try:
            meta = read_snapshot_meta(self._path(newest), self.identity, files=self._files)
            for _ in self.read(meta):
                yield
                if self.newest is not newest:  # `clean_up` is about to cut its file short
                    return
        except CorruptLogError as error:
            self.on_damage(newest, error)
        except StorageError as error:
            if not is_gone(self._locate(self._path(newest))):  # that is a loss of its own kind
                self.on_unreadable(newest, error, 0)

    def drop_incoming(self) -> None:
        """Drop what a peer has sent so far, if it is not complete."""
        if self._incoming is not None:
            self._incoming.abort()
            self._incoming = None

    def close(self) -> None:
        """Drop unfinished files."""
        if self._writer is not None:
            self._writer.abort()
        self.drop_incoming()

    def _publish(self, file: GrowingFile, meta: SnapshotMeta) -> None:
        file.publish(self._path(meta))
        if self.newest is None or self.newest.index <= meta.index:
            self.newest = meta
        being_read = {reader.path for reader in self._readers if reader.is_open}
        for path in self._directory.snapshots():
            if path == self._path(self.newest):
                continue
            if path in being_read:
                self._directory.delete(path)  # its space is freed when the reader is closed
            else:
                self._replaced.append(self._directory.set_aside(path))

    @property
    def has_replaced(self) -> bool:
        """Whether `clean_up` has something to free."""
        return bool(self._replaced)

    def clean_up(self) -> bool:
        """Free a piece of the snapshots that newer ones replaced; return whether there is more.

        Raises:
            StorageError: an I/O error.
        """
        if not self._replaced:
            return False
        path = self._replaced.pop()  # on an error, give up: the next start deletes it
        if self._directory.free_piece(path, self._locate):
            self._replaced.append(path)
        return bool(self._replaced)

    def _path(self, meta: SnapshotMeta) -> Path:
        return self._directory.directory / snapshot_name(meta.index, meta.term)


class SnapshotWriter:
    """A snapshot that this node is taking; created by `SnapshotStore.begin`."""

    def __init__(
        self, file: GrowingFile, identity: Identity, meta: SnapshotMeta, publish: Publish
    ) -> None:
        self._file = file
        self._meta = meta
        self._publish = publish
        self._crc = 0
        self._section = ""
        self._sealed = False
        self._append(encode_start(identity.cluster_id, meta))

    @property
    def size_bytes(self) -> int:
        """Return how much was written so far."""
        return self._file.size_bytes

    def write(self, section: str, chunk: bytes) -> None:
        """Add a chunk to a section, whose chunks must follow each other. Drops empty ones.

        This takes as long as writing `chunk`. If the file `is_full`, it also syncs the last
        mebibyte; call `sync` to do that at a time of your choice.

        Raises:
            StorageError: an I/O error; call `abort`.
        """
        assert not self._sealed, "its end is written"
        if not chunk:
            return
        data = encode_record(RecordType.CHUNK, chunk)
        if section != self._section:
            assert 0 < len(section.encode()) <= MAX_SECTION_BYTES
            self._section = section
            data = encode_record(RecordType.SECTION, section.encode()) + data
        self._append(data)

    @property
    def is_full(self) -> bool:
        """Whether the next chunk has to wait for a sync."""
        return self._file.is_full

    def sync(self) -> None:
        """Make what was written so far durable.

        Raises:
            StorageError: an I/O error; call `abort`.
        """
        self._file.sync()

    def seal(self) -> None:
        """Write the end and make everything durable, still under the temporary name.

        Raises:
            StorageError: an I/O error; call `abort`.
        """
        if not self._sealed:
            crc, size_bytes = self._crc, self._file.size_bytes + END_BYTES
            self._append(encode_end(size_bytes, crc))
            self._meta = self._meta._replace(size_bytes=size_bytes, crc=crc)
            self._sealed = True
        self._file.sync()

    def finish(self) -> SnapshotMeta:
        """Durably publish the snapshot, set older ones aside, and return its metadata.

        This is fast after `seal`. The older ones take up space until `SnapshotStore.clean_up`
        reports that nothing is left.

        Raises:
            StorageError: an I/O error; call `abort`.
        """
        self.seal()
        self._publish(self._file, self._meta)
        return self._meta

    def abort(self) -> None:
        """Discard the file. This is idempotent, and does nothing after `finish`."""
        self._file.drop()

    def _append(self, data: bytes) -> None:
        self._file.append(data)
        self._crc = zlib.crc32(data, self._crc)


class IncomingSnapshot:
    """A snapshot that a peer sends; created by `SnapshotStore.receive`.

    It is checked as it arrives, so `finish` has nothing left to read.
    """

    def __init__(
        self, file: GrowingFile, identity: Identity, key: IncomingKey, publish: Publish
    ) -> None:
        self.key = key
        self._file = file
        self._identity = identity
        self._publish = publish
        self._parser = SnapshotParser(key.size_bytes)

    @property
    def is_open(self) -> bool:
        """Whether it is neither finished nor dropped."""
        return self._file.is_open

    @property
    def next_offset(self) -> int:
        """Return the position up to which everything has arrived."""
        return self._file.size_bytes

    def write(self, offset: int, data: bytes) -> bool:
        """Append a piece if it is the next one; return whether it was.

        Raises:
            DecodeError: it cannot belong to that snapshot; everything received was dropped.
            VersionError: a newer version wrote it; everything received was dropped.
            StorageError: an I/O error; call `abort`.
        """
        if offset != self.next_offset:
            return False
        with self._as_transfer_error():
            if offset + len(data) > self.key.size_bytes:
                why = f"{self.key.size_bytes} were announced"
                raise SnapshotDamage("too many bytes", offset, why)
            self._parser.feed(data)
            self._check_header()
        self._file.append(data)
        return True

    def finish(self) -> SnapshotMeta:
        """Durably publish the snapshot, set older ones aside, and return its metadata.

        Raises:
            DecodeError: it is not complete, or not the one announced; it was dropped.
            StorageError: an I/O error; call `abort`.
        """
        header, crc = self._parser.header, self._parser.crc
        with self._as_transfer_error():
            if header is None or crc is None:
                why = f"it was announced with {self.key.size_bytes} bytes"
                raise SnapshotDamage("not complete", self.next_offset, why)
            if crc != self.key.crc:
                raise SnapshotDamage(
                    "another snapshot", 0, "its checksum differs from the announced one"
                )
            meta = header.meta._replace(size_bytes=self.key.size_bytes, crc=crc)
        self._publish(self._file, meta)
        return meta

    def abort(self) -> None:
        """Discard the file. This is idempotent, and does nothing after `finish`."""
        self._file.drop()

    def _check_header(self) -> None:
        header = self._parser.header
        if header is None:
            return
        if header.cluster_id != self._identity.cluster_id:
            why = f"it belongs to cluster {header.cluster_id:016x}"
            raise SnapshotDamage("another cluster's snapshot", 0, why)
        if header.meta.last_id != EntryId(self.key.index, self.key.term):
            raise SnapshotDamage("another snapshot", 0, f"it covers {header.meta.last_id}")

    @contextlib.contextmanager
    def _as_transfer_error(self) -> Iterator[None]:
        """Report damage as the sender's, not our disk's: it ends only the transfer."""
        what = f"the snapshot {self.key.index}/{self.key.term} of a peer is refused"
        try:
            yield
        except SnapshotDamage as damage:
            self.abort()
            raise DecodeError(what, why=str(damage)) from None
        except NewerFormat as newer:
            self.abort()
            why = f"it has {newer}, and this version of zraft reads format {FORMAT}"
            raise VersionError(what, why=why) from None
