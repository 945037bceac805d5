"""A file becomes a database, in one large commit."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import apsw

from zraft.client.recipes.keepalive import OUTAGES
from zraft.cluster.backup.reporter import Reporter
from zraft.cluster.backup.scratch import scratch_directory
from zraft.cluster.backup.sqlite.source import unchanging
from zraft.errors import Conflict, ZraftError
from zraft.inputs.units import rounded_size
from zraft.sqlite.admin import wal_mode
from zraft.sqlite.admin.failures import explained
from zraft.sqlite.admin.source import Source
from zraft.sqlite.store.database import StoredDatabase
from zraft.sqlite.store.layout import BLOCK_BYTES, Head
from zraft.sqlite.store.write_lock import WriteLock
from zraft.sqlite.store.writer import Writer


def import_file(
    database: StoredDatabase, path: Path, report: Reporter, *, may_replace: bool, wait_s: float
) -> tuple[int, bool]:
    """Import a file that `check_kind` has accepted; return its size, and whether it replaced one.

    Raises:
        ForeignDataError: the file is damaged or truncated.
        LockedError: it changed meanwhile.
        Conflict: the database exists, and `may_replace` is false.
        LockBusy: another writer has kept the write lock for `wait_s`.
    """
    with closing(scratch_directory()) as scratch, ExitStack() as reading:
        reading.enter_context(unchanging(path))
        with report.working(f"checking {path.name}"):
            source = Source(path, scratch.path)
            source.check(report)
        # The end of `unchanging` is its check, which must come before the commit.
        blocks = _reported(source, report, before_last=reading.close)
        with (
            report.working("waiting for the turn to write"),
            explained(database.name, "nothing was imported"),
        ):
            head, has_replaced = _commit(database, blocks, source.size, may_replace, wait_s)
    if source.is_in_wal_mode:
        try:
            wal_mode.mark(database, head)
        except ZraftError as error:  # the import itself has succeeded
            report.warning(f"an export may not have this file's WAL mode: {error.what}")
    return source.size, has_replaced


def _reported(source: Source, report: Reporter, before_last: Callable[[], None]) -> Iterator[bytes]:
    total = rounded_size(source.size)
    for count, block in enumerate(source.blocks(), 1):
        report.progress(f"imported {rounded_size(count * BLOCK_BYTES)} of {total}")
        if count * BLOCK_BYTES >= source.size:
            before_last()
            report.progress("finishing the import")
        yield block


def _commit(
    database: StoredDatabase, blocks: Iterator[bytes], size: int, may_replace: bool, wait_s: float
) -> tuple[Head, bool]:
    write_lock = WriteLock(database)
    exists = write_lock.take(wait_s).head.commit > 0
    try:
        if exists and not may_replace:
            raise Conflict(
                f'the database "{database.name}" exists; nothing was imported',
                why="a program has created it just now",
                try_="stop that program, and replace the database with --yes",
            )
        writer = Writer(database, write_lock)
        writer.tidy()
        writer.replace(blocks, size)
    except OUTAGES:
        raise  # the next writer tidies
    except BaseException:
        with suppress(ZraftError, apsw.Error):
            _tidy_afresh(database, write_lock)
        raise
    finally:
        write_lock.release()
    return writer.snapshot.head, exists


def _tidy_afresh(database: StoredDatabase, write_lock: WriteLock) -> None:
    """Delete the staged blocks. After Ctrl-C, only a new write lock knows the last write's fate."""
    write_lock.release()
    write_lock.take(0)  # if another writer is waiting, it tidies
    Writer(database, write_lock).tidy()
