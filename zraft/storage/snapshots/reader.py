"""Incremental reading and verification of snapshot files."""

import contextlib
import os
from collections.abc import Callable, Iterator
from pathlib import Path

from zraft.core.model import SnapshotMeta
from zraft.errors import ForeignDataError
from zraft.inputs.files import shown_path
from zraft.storage.base import ASK_DOCTOR, Identity
from zraft.storage.files import OS_FILES, DiskStep, Files, read_exactly
from zraft.storage.segment import corrupt
from zraft.storage.snapshots.format import (
    END_BYTES,
    FORMAT,
    MAX_START_BYTES,
    Chunk,
    Header,
    NewerFormat,
    SnapshotDamage,
    SnapshotParser,
    decode_end,
    decode_start,
    snapshot_name,
)

READ_BYTES = 256 << 10


def verify_snapshot(
    path: Path,
    identity: Identity | None = None,
    *,
    files: Files = OS_FILES,
    on_chunk: Callable[[], None] | None = None,
) -> SnapshotMeta:
    """Read a whole snapshot, check every byte, and return its metadata.

    `identity` is the expected owner. `on_chunk` is called after each chunk.

    Raises:
        CorruptLogError: the snapshot is damaged; names file and offset.
        ForeignDataError: it belongs to another cluster, or has a newer format.
        StorageError: an I/O error.
    """
    meta = read_snapshot_meta(path, identity, files=files)
    for _ in read_chunks(path, meta, files=files):
        if on_chunk is not None:
            on_chunk()
    return meta


def read_snapshot_meta(
    path: Path, identity: Identity | None = None, *, files: Files = OS_FILES
) -> SnapshotMeta:
    """Return the metadata in a snapshot's first and last records. Raises as `verify_snapshot`."""
    header = read_header(path, files=files)
    _check_header(path, header, identity)
    return header.meta


def read_header(path: Path, *, files: Files = OS_FILES) -> Header:
    """Return the first record, with size and CRC, whatever the file's name and cluster."""
    with _opened(path, files) as fd, _as_corruption(path):
        header = decode_start(read_exactly(files, fd, MAX_START_BYTES, 0))
        size_bytes = files.size(fd)
        offset = max(0, size_bytes - END_BYTES)
        crc = decode_end(read_exactly(files, fd, END_BYTES, offset), size_bytes)
    return header._replace(meta=header.meta._replace(size_bytes=size_bytes, crc=crc))


def read_chunks(path: Path, meta: SnapshotMeta, *, files: Files = OS_FILES) -> Iterator[Chunk]:
    """Yield section and bytes of each chunk of the snapshot that `meta` describes.

    Raises:
        CorruptLogError: the file is damaged; possibly raised only after some chunks.
        StorageError: an I/O error.
    """
    with _opened(path, files) as fd, _as_corruption(path):
        parser = SnapshotParser(meta.size_bytes)
        offset = 0
        while data := read_exactly(files, fd, READ_BYTES, offset):
            yield from parser.feed(data)
            offset += len(data)
        if not parser.finished:
            raise SnapshotDamage("no end record", parser.offset, "the file is truncated")
        if parser.crc != meta.crc:
            raise SnapshotDamage("another snapshot", 0, "its checksum is not the expected one")


class SnapshotReader:
    """An open snapshot, to be sent in pieces. It stays readable when a newer one replaces it.

    Raises:
        StorageError: an I/O error, or the file is gone.
    """

    def __init__(self, path: Path, meta: SnapshotMeta, files: Files) -> None:
        self.meta = meta
        self.path = path
        self._files = files
        self._parser = SnapshotParser(meta.size_bytes)
        self._checked_bytes = 0
        with DiskStep("open", path):
            self._fd: int | None = files.open(path, os.O_RDONLY)

    @property
    def is_open(self) -> bool:
        """Whether you can still read from it."""
        return self._fd is not None

    def read_at(self, offset: int, length: int) -> bytes:
        """Return `length` bytes from `offset`, fewer only at the end of the file.

        Each pass from offset 0 is checked as the receiver checks it. So damage that makes the
        receiver start again is found here too.

        Raises:
            CorruptLogError: the file is damaged.
            StorageError: an I/O error.
        """
        assert self._fd is not None, "it was closed"
        with DiskStep("read", self.path):
            data = read_exactly(self._files, self._fd, length, offset)
        with _as_corruption(self.path):
            if (end := offset + len(data)) < min(offset + length, self.meta.size_bytes):
                raise SnapshotDamage("no end record", end, "the file is truncated")
            self._check(offset, data)
        return data

    def _check(self, offset: int, data: bytes) -> None:
        if offset == 0:
            self._parser, self._checked_bytes = SnapshotParser(self.meta.size_bytes), 0
        if offset <= self._checked_bytes < offset + len(data):
            self._parser.feed(data[self._checked_bytes - offset :])
            self._checked_bytes = offset + len(data)
            if self._checked_bytes == self.meta.size_bytes and self._parser.crc != self.meta.crc:
                raise SnapshotDamage("another snapshot", 0, "its checksum is not the expected one")

    def close(self) -> None:
        """Close the file. This is idempotent."""
        if self._fd is not None:
            self._files.close(self._fd)
            self._fd = None


def _check_header(path: Path, header: Header, identity: Identity | None) -> None:
    if identity is not None and header.cluster_id != identity.cluster_id:
        raise ForeignDataError(
            f"{path} belongs to cluster {header.cluster_id:016x}",
            why=f"this is a member of cluster {identity.cluster_id:016x}",
            try_=("put the right data directory back", ASK_DOCTOR),
        )
    name = snapshot_name(header.meta.index, header.meta.term)
    if path.name != name:
        raise corrupt("a snapshot under a wrong name", path, 0, f"it is {name}")


@contextlib.contextmanager
def _opened(path: Path, files: Files) -> Iterator[int]:
    with DiskStep("open", path):
        fd = files.open(path, os.O_RDONLY)
    try:
        with DiskStep("read", path):
            yield fd
    finally:
        files.close(fd)


@contextlib.contextmanager
def _as_corruption(path: Path) -> Iterator[None]:
    """Report damage on our own disk as corruption, with the name of the file."""
    try:
        yield
    except SnapshotDamage as damage:
        raise corrupt(damage.what, path, damage.offset, damage.why) from None
    except NewerFormat as newer:
        raise ForeignDataError(
            f"{shown_path(path)}: the snapshot has {newer}",
            why=f"this version of zraft reads format {FORMAT}",
            try_="start it with the version of zraft that wrote it",
        ) from None
