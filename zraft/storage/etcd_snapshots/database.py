"""Reads the buckets of a bbolt database, one page at a time.

Only the meta pages have checksums, and a copy of etcd's data directory has no hash. So no number in
a page is trusted: each page is read at most once, and its elements may not overlap. That bounds
time and memory by the size of the file, whatever it holds.
"""

import contextlib
import hashlib
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from zraft.advice import suggest
from zraft.errors import CorruptLogError, ForeignDataError, StorageError
from zraft.inputs.files import shown_path
from zraft.storage.backups import damaged
from zraft.storage.etcd_snapshots import layout
from zraft.storage.etcd_snapshots.layout import (
    BRANCH_ELEMENT,
    BUCKET_HEADER,
    LEAF_ELEMENT,
    META,
    META_CHECKSUM,
    PAGE_HEADER,
)
from zraft.storage.files import OS_FILES, DiskStep, read_exactly
from zraft.storage.snapshots.format import MAGIC as OWN_MAGIC

PAGE_SIZES = [1024 << shift for shift in range(15)]  # at which bbolt looks for the second meta page
HASHED_BYTES = 1 << 20  # in one read

_MAGICS = {layout.MAGIC.to_bytes(4, order): order for order in ("little", "big")}


class Element(NamedTuple):
    """A key of a bucket, and its value, which is at `offset` in the file."""

    key: bytes
    value: bytes
    offset: int
    is_bucket: bool


class _Meta(NamedTuple):
    transaction: int
    page_bytes: int
    root: int
    pages: int


def is_database(path: Path) -> bool:
    """Return whether a file is a bbolt database, sound or not; False if it cannot be read."""
    try:
        if not path.is_file():
            return False
        with path.open("rb", buffering=0) as file:
            return _byte_order(file.fileno()) is not None
    except OSError:
        return False


def _byte_order(fd: int) -> str | None:
    """Return the byte order of the first meta page that has bbolt's magic number, if one has."""
    if os.pread(fd, len(OWN_MAGIC), 0) == OWN_MAGIC:  # one of its values may be a database
        return None
    magics = (os.pread(fd, 4, offset + PAGE_HEADER.size) for offset in (0, *PAGE_SIZES))
    return next((_MAGICS[magic] for magic in magics if magic in _MAGICS), None)


@contextlib.contextmanager
def open_database(path: Path) -> Iterator[Database]:
    """Yield a database, for one pass over its buckets.

    Raises:
        CorruptLogError: it is damaged; its methods raise this too.
        ForeignDataError: it has another version or byte order.
        StorageError: an I/O error, or the file has changed during the block.
    """
    with DiskStep("read", path), path.open("rb", buffering=0) as file:
        database = Database(path, file.fileno())
        try:
            yield database
        except CorruptLogError:
            database.check_unchanged(database.stamp)  # that would be the real cause
            raise
        database.check_unchanged(database.stamp)


class Database:
    """An open database."""

    def __init__(self, path: Path, fd: int) -> None:
        """Read the meta pages, and check the size of the file."""
        self._path = path
        self._fd = fd
        self.stamp = _stamp(fd)
        """Differs after each change of the file."""
        self.size_bytes = os.fstat(fd).st_size
        self.has_hash = self.size_bytes % layout.HASH_ALIGNMENT == layout.HASH_BYTES
        metas = self._metas()
        self.has_both_metas = len(metas) == 2
        """If not, the other one may have had a later transaction."""
        self._meta = max(metas)
        self._check_size()
        self._is_read = bytearray(self._meta.pages)

    def read(self, offset: int, count: int) -> bytes:
        """Return bytes of the file."""
        return read_exactly(OS_FILES, self._fd, count, offset)

    def damage(self, what: str, offset: int, why: str) -> CorruptLogError:
        """Return the error for damage at an offset."""
        return damaged(what, self._path, why, offset)

    def check_unchanged(self, stamp: tuple[int, ...]) -> None:
        """Raise StorageError unless the file is still as it was when it had this stamp."""
        if _stamp(self._fd) != stamp:
            raise StorageError(
                f"{self._path} has changed while it was read",
                why="a program, such as a running etcd, writes to it",
                try_="etcdctl snapshot save snapshot.db    makes a file that does not change",
            )

    def check_hash(self, progress: Callable[[int], None]) -> str:
        """Compare the hash at the end with the rest, and return it; `progress` gets offsets."""
        end, digest = self.size_bytes - layout.HASH_BYTES, hashlib.sha256()
        for offset in range(0, end, HASHED_BYTES):
            progress(offset)
            digest.update(self.read(offset, min(HASHED_BYTES, end - offset)))
        if digest.digest() != self.read(end, layout.HASH_BYTES):
            why = "the SHA-256 at its end is not that of the bytes before it"
            raise self.damage("etcd's snapshot has a wrong hash", end, why)
        return digest.hexdigest()

    def buckets(self) -> dict[bytes, Element]:
        """Return the buckets at the top, by name."""
        found = {}
        for element in self._walk(*self._page(self._meta.root, 0)):
            if not element.is_bucket or len(element.value) < BUCKET_HEADER.size:
                raise self.damage("a damaged bucket", element.offset, "it has no header")
            found[element.key] = element
        return found

    def elements(self, bucket: Element) -> Iterator[Element]:
        """Yield the elements of a bucket, the last key first."""
        root, _ = BUCKET_HEADER.unpack_from(bucket.value)
        if root:
            return self._walk(*self._page(root, bucket.offset))
        return self._walk(bucket.value[BUCKET_HEADER.size :], bucket.offset + BUCKET_HEADER.size)

    def _metas(self) -> list[_Meta]:
        """Return the valid meta pages: one at least."""
        if _byte_order(self._fd) == "big":
            raise ForeignDataError(
                f"{shown_path(self._path)} is from a big-endian machine",
                why="zraft reads only the little-endian snapshots of etcd",
                try_='etcdctl get --prefix "" -w json | ' + suggest("kv import"),
            )
        first = self._meta_at(0)
        seconds = map(self._meta_at, [first.page_bytes] if first else PAGE_SIZES)
        metas = [meta for meta in (first, next(filter(None, seconds), None)) if meta]
        if not metas:
            raise self.damage("no valid meta page", 0, "both are damaged or cut short")
        return metas

    def _meta_at(self, offset: int) -> _Meta | None:
        data = self.read(offset + PAGE_HEADER.size, META.size + META_CHECKSUM.size)
        if data[META.size :] != META_CHECKSUM.pack(layout.meta_checksum(data[: META.size])):
            return None
        magic, version, page_bytes, _, root, _, _, pages, transaction = META.unpack_from(data)
        is_sized = page_bytes > 0 and page_bytes % layout.HASH_ALIGNMENT == 0
        if magic != layout.MAGIC or not is_sized or offset not in {0, page_bytes}:
            return None
        if version != layout.VERSION:
            raise ForeignDataError(
                f"{shown_path(self._path)} is a bbolt database of version {version}",
                why=f"this version of zraft reads version {layout.VERSION}",
            )
        return _Meta(transaction, page_bytes, root, pages)

    def _check_size(self) -> None:
        size_bytes = self.size_bytes - self.has_hash * layout.HASH_BYTES
        used_bytes = self._meta.pages * self._meta.page_bytes
        if size_bytes < used_bytes:
            why = f"its pages take {used_bytes} bytes; a download or a copy did not finish"
            raise self.damage("etcd's snapshot is cut short", self.size_bytes, why)
        if size_bytes % layout.HASH_ALIGNMENT:
            why = "what follows its pages is neither more pages nor a whole hash"
            raise self.damage("etcd's snapshot has a damaged end", used_bytes, why)

    def _page(self, number: int, named_at: int) -> tuple[bytes, int]:
        """Return a page with its overflow, and its offset."""
        page_bytes, pages = self._meta.page_bytes, self._meta.pages
        if not layout.FIRST_DATA_PAGE <= number < pages:
            raise self.damage("a damaged page", named_at, f"it points to page {number} of {pages}")
        offset = number * page_bytes
        page = self.read(offset, page_bytes).ljust(page_bytes, b"\0")  # if the file has shrunk
        own_number, _, _, overflow = PAGE_HEADER.unpack_from(page)
        end = number + overflow + 1
        if own_number != number or end > pages:
            raise self.damage("a damaged page", offset, f"it lacks the header of page {number}")
        if 1 in self._is_read[number:end]:
            raise self.damage("a damaged page", offset, "it is in use twice")
        self._is_read[number:end] = b"\1" * (end - number)
        if overflow:
            page = self.read(offset, (end - number) * page_bytes)
        return page, offset

    def _walk(self, page: bytes, offset: int) -> Iterator[Element]:
        """Yield the elements of the tree below a page, the last key first."""
        pending: list[tuple[int, int]] = []  # pages, and where each is named
        later: bytes | None = None
        while True:
            kind, table = self._table(page, offset)
            if kind == layout.BRANCH_PAGE:
                pending += [(child, offset) for *_, child in BRANCH_ELEMENT.iter_unpack(table)]
            else:
                for element in reversed(self._leaves(page, offset, table)):
                    if later is not None and element.key >= later:
                        raise self.damage("a damaged page", offset, "its keys are out of order")
                    later = element.key
                    yield element
            if not pending:
                return
            page, offset = self._page(*pending.pop())

    def _table(self, page: bytes, offset: int) -> tuple[int, bytes]:
        """Return the kind of a page of a tree, and its elements, which have one size in both."""
        if len(page) >= PAGE_HEADER.size:
            _, kind, count, _ = PAGE_HEADER.unpack_from(page)
            end = PAGE_HEADER.size + count * LEAF_ELEMENT.size
            is_known = kind == layout.LEAF_PAGE or (kind == layout.BRANCH_PAGE and count > 0)
            if is_known and end <= len(page):
                return kind, page[PAGE_HEADER.size : end]
        raise self.damage("a damaged page", offset, "it is neither a branch nor a leaf")

    def _leaves(self, page: bytes, offset: int, table: bytes) -> list[Element]:
        """Return the elements of a leaf page, whose keys and values follow each other."""
        elements = []
        at = PAGE_HEADER.size
        end = at + len(table)
        for flags, position, key_bytes, value_bytes in LEAF_ELEMENT.iter_unpack(table):
            start = at + position
            middle = start + key_bytes
            if start != end or middle + value_bytes > len(page):
                raise self.damage("a damaged page", offset + at, "an element is out of place")
            end = middle + value_bytes
            is_bucket = bool(flags & layout.BUCKET_FLAG)
            elements.append(
                Element(page[start:middle], page[middle:end], offset + middle, is_bucket)
            )
            at += LEAF_ELEMENT.size
        return elements


def _stamp(fd: int) -> tuple[int, ...]:
    status = os.fstat(fd)
    return status.st_ino, status.st_size, status.st_mtime_ns
