"""Applies the files of a chain in order, and keeps the result if the destination fails midway."""

from __future__ import annotations

import glob
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial, reduce
from operator import iadd
from pathlib import Path
from typing import TYPE_CHECKING

from zraft.cluster.backup.backups import rewrite_backup, verify_backup
from zraft.cluster.backup.continuous.background import in_background
from zraft.cluster.backup.continuous.chains import ChainFile
from zraft.cluster.backup.continuous.destinations import Destination
from zraft.cluster.backup.continuous.folder import write_file
from zraft.cluster.backup.continuous.records import Head, Part, Rights, decode_record
from zraft.cluster.backup.continuous.rights import with_rights
from zraft.cluster.backup.fold import Changes, store_reader
from zraft.cluster.backup.reporter import Reporter, counted
from zraft.cluster.backup.revisions import saved_store
from zraft.cluster.backup.scrubbing import Purpose
from zraft.errors import CorruptLogError, DecodeError, ForeignDataError, StorageError, VersionError
from zraft.storage.backups import Backup, open_backup, read_sections
from zraft.storage.files import DiskStep

if TYPE_CHECKING:
    from zraft.cluster.backup.continuous.fetch import FetchSpec

READS_AT_ONCE = 32  # a day has thousands of records, and each takes a round trip to S3


class Unusable(Exception):
    """A file of the chain is missing or damaged."""

    def __init__(self, number: int, state: str, why: str = "") -> None:
        super().__init__(number, state, why)
        self.number, self.state, self.why = number, state, why


class Assembly:
    """The sum of a chain's files."""

    def __init__(
        self, spec: FetchSpec, files: list[ChainFile], scratch: Path, report: Reporter
    ) -> None:
        self._spec, self._scratch, self._report = spec, scratch, report
        kept = [file for file in files if _partial_path(spec.path, file).exists()]
        # A kept last record may be too late for this fetch, and has no head to tell that.
        kept = [file for file in kept if not (spec.before_us and file == files[-1])]
        self._last = kept[-1] if kept else files[0]
        self._base = _partial_path(spec.path, self._last) if kept else None
        self._files = files[self._last.number :]
        self._changes = Changes(self._last.revision)
        self._rights: Rights | None = None
        self._saved: set[bytes] = set()  # the keys of the backup

    def run(self) -> tuple[Backup, ChainFile]:
        """Return the backup, and the file whose state it is."""
        full, first = self._scratch / "full.zbak", self._files[0]
        if self._base is None:
            with DiskStep("write", full):
                pieces = self._spec.destination.get(first.path)
                write_file(full, counted(pieces, "fetched", self._report))
        try:
            backup = open_backup(self._base or full)
            store = saved_store(backup)
            found = f"{backup.cluster_id:016x}", 0 if store is None else store.revision
            if found != (first.cluster_id, first.revision):
                raise DecodeError("a wrong name", why="it is another backup than its name says")
            result = self._add_records(backup)
            full.unlink(missing_ok=True)
            self._changes, self._saved = Changes(0), set()  # the check needs their memory
            if not self._spec.is_temporary:
                verify_backup(result.path, self._report.progress)
            return result, self._last
        except (CorruptLogError, DecodeError) as error:
            if self._base is not None:  # the destination's files may be sound
                raise ForeignDataError(
                    f"{self._base} is damaged", why=error.why, try_="delete it, and fetch again"
                ) from error
            raise Unusable(0, "damaged", error.why) from error

    def _add_records(self, backup: Backup) -> Backup:
        if len(self._files) > 1:
            items = store_reader(read_sections(backup)).items()
            self._saved = {row[0] for rows in items for row in rows}
        contents = _contents(self._spec.destination, self._files[1:])
        for file in self._files[1:]:
            self._report.progress(f"record {file.number:,} of {self._files[-1].number:,}")
            try:
                if not self._add(file, *decode_record(next(contents))):
                    break
            except DecodeError as error:
                raise Unusable(file.number, "damaged", error.what) from error
            except VersionError as error:
                raise Unusable(file.number, "from a newer zraft", error.what) from error
            except StorageError:
                if not self._spec.is_temporary:
                    self._keep(backup)
                raise
        return self._fold(backup, Purpose.TEMPORARY if self._spec.is_temporary else Purpose.FINAL)

    def _add(self, file: ChainFile, head: Head, parts: Iterator[Part]) -> bool:
        """Add a record, unless it is too late."""
        if (head.path, head.after) != (file.path, self._last.revision):
            raise DecodeError("it is another record than its name says")
        if self._spec.before_us is not None and head.until_ms * 1000 > self._spec.before_us:
            return False
        rows = self._changes.rows
        gone = {*self._saved, *rows} if head.is_listing else set()
        for part in parts:
            rows.update((row[0], row) for row in part.puts)
            self._changes.ttls_ms.update(part.ttls_ms)
            self._delete(part.deletes)
            gone.difference_update(part.unchanged, (row[0] for row in part.puts))
        self._delete(gone)
        self._last, self._changes.revision = file, file.revision
        self._rights = head.rights or self._rights
        return True

    def _delete(self, keys: Iterable[bytes]) -> None:
        for key in keys:
            if key in self._saved:
                self._changes.rows[key] = None
            else:  # a queue makes millions of such keys in a day
                self._changes.rows.pop(key, None)

    def _fold(self, backup: Backup, purpose: Purpose) -> Backup:
        """Return a new file with the sum so far."""
        self._report.progress("applying the records")
        return rewrite_backup(
            backup,
            self._scratch / "fetched.zbak",
            None if self._last == self._files[0] else self._changes,
            snapshot=None if self._rights is None else with_rights(backup, self._rights),
            purpose=purpose,
            progress=self._report.progress,
            warn=self._report.warning,
        )

    def _keep(self, backup: Backup) -> None:
        path = _partial_path(self._spec.path, self._last)
        with suppress(StorageError, OSError):  # the destination's error says more
            self._fold(backup, Purpose.CHAIN).path.rename(path)
            remove_partial(self._spec.path, but=path)
            self._report.warning(
                f"{path} is a backup as of {self._last.as_of}; the same command goes on from it"
            )


def _partial_path(path: Path, file: ChainFile) -> Path:
    return path.with_name(f"{path.name}.{file.chain[-8:]}-{file.number:08}.partial")


def remove_partial(path: Path, but: Path | None = None) -> None:
    pattern = f"{glob.escape(path.name)}.{'[0-9a-f]' * 8}-{'[0-9]' * 8}.partial"
    with suppress(OSError):
        for kept in {*path.parent.glob(pattern)} - {but}:
            kept.unlink()


def _contents(destination: Destination, files: list[ChainFile]) -> Iterator[bytearray]:
    """Yield the files in order. Only their first pieces are read ahead, to spare the memory."""
    for start in range(0, len(files), READS_AT_ONCE):
        streams = [destination.get(file.path) for file in files[start : start + READS_AT_ONCE]]
        firsts = [in_background(partial(next, stream, b"")) for stream in streams]
        for first, rest in zip(firsts, streams, strict=True):
            yield reduce(iadd, rest, bytearray(first.result()))
