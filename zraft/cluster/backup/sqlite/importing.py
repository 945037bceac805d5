"""Makes a backup of a new cluster whose one class has the rows of an SQLite file.

A replica outside any node applies the entry that puts the class in force, which creates its tables.
They are filled while they are closed. The same entry again then records their new digest.
"""

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from zraft.advice import suggest
from zraft.cluster.backup.reporter import Progress, counted_sections
from zraft.cluster.backup.scratch import ANY_MEMBERS
from zraft.cluster.backup.sqlite.advice import advice_on_error, advice_on_schema
from zraft.cluster.backup.sqlite.headers import keep_header
from zraft.cluster.backup.sqlite.rows import CHECKING_KEYS, PROGRESS_STEPS, RowCopier
from zraft.cluster.backup.sqlite.schemas import Schema, differences, own_names, read_schema
from zraft.cluster.backup.sqlite.source import COPY_NAME, committed_uri, unchanging
from zraft.config import Machine
from zraft.core.model import Command, EntryType, SnapshotMeta
from zraft.errors import ConfigError, ForeignDataError, StorageError
from zraft.faults.sqlite_files import FILE_NAME
from zraft.inputs.files import shown_path, typed_path
from zraft.machine.database.base import Database
from zraft.machine.database.tables import Tables
from zraft.machine.durable.directories import TemporaryDirectories
from zraft.machine.kv.store import KV
from zraft.machine.levels import NEWEST, encode_class_version
from zraft.machine.object_settings import load_objects
from zraft.machine.replica import Replica
from zraft.protocol.entries import EntryCodec
from zraft.storage.backups import Backup, BackupOrigin, Settings, write_backup
from zraft.storage.files import DiskStep

BACKUP_NAME = "import.zbak"

_FTS5_PARTS = ("data", "idx", "content", "docsize", "config")
_OF_THE_DISK = {sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR, sqlite3.SQLITE_CANTOPEN}
# sqlite3 drops a Ctrl-C that comes in a callback, and fails the statement with one of these.
_INTERRUPTED = {"interrupted", "user-defined function raised exception"}


class Imported(NamedTuple):
    """An SQLite file as a backup."""

    source: Path
    class_name: str
    backup: Backup
    rows: dict[str, int]  # by table; a full-text index counts its documents
    full_text_indexes: list[str]
    differences: list[str]  # from the class's schema; none of them has changed a value

    def summary(self) -> dict[str, Any]:
        """Return what was imported, for a result."""
        source = {"path": typed_path(self.source), "class": self.class_name}
        return {**source, "rows": self.rows, "differences": self.differences}


def database_class(machine: Machine) -> type[Database]:
    """Return the only class of these settings; ConfigError unless it is a database."""
    kinds = load_objects(machine)
    if len(kinds) != 1 or not issubclass(kinds[0], Database):
        raise ConfigError(
            f"{machine.objects} is not one subclass of zraft.Database",
            why="the file's rows go into the tables of one class",
            try_="add any other class afterwards, with: "
            + suggest("cluster up --object MODULE:CLASS"),
        )
    return kinds[0]


def import_sqlite(path: Path, machine: Machine, scratch: Path, progress: Progress) -> Imported:
    """Write a backup into the empty directory `scratch`, which needs room for two more copies.

    The same file and class give the same digest again, so an interrupted restore can resume.

    Raises:
        ForeignDataError: the file is damaged, or does not fit the class (exit 65).
        LockedError: it changed meanwhile.
        StorageError: it cannot be read, or `scratch` cannot be written.
        ConfigError: the class cannot be loaded.
    """
    kind = database_class(machine)
    directories = TemporaryDirectories(parent=scratch)
    with (
        unchanging(path),
        closing(Replica(KV(), objects=[kind], directories=directories)) as replica,
    ):
        assert replica.durables is not None, "the class is a database"
        (database,) = replica.durables.databases
        version = database.describe(database.newest_version, with_schema=True, level=NEWEST.number)
        body = encode_class_version(NEWEST.number, version._replace(name=kind.__name__))
        # The schema may insert rows with the time. They are replaced, but count in the digest.
        command = Command(body, EntryType.LEVEL).stamped(1)
        entry = EntryCodec().encode(command, term=1, log_time_ms=0)
        replica.apply(1, entry)
        replica.durables.commit()
        database.close()
        directory = directories.prepare(kind.__name__)
        rows, indexes, notes = _fill(directory / FILE_NAME, path, kind.__name__, scratch, progress)
        database.open(directory)
        replica.apply(2, entry)
        meta = SnapshotMeta(2, 1, ANY_MEMBERS, 0, replica.digest())
        settings: Settings = {"machine": {"objects": machine.objects}}
        origin = BackupOrigin("sqlite", machine.name, machine.directory, settings)
        sections = counted_sections(
            replica.snapshot(), "written", lambda text: progress(f"packing the tables, {text}")
        )
        backup = write_backup(scratch / BACKUP_NAME, 0, meta, origin, sections)
    for _ in directories.discard(kind.__name__):  # the nodes need that room now
        pass
    return Imported(path, kind.__name__, backup, rows, indexes, notes)


def _fill(
    target: Path, path: Path, class_name: str, scratch: Path, progress: Progress
) -> tuple[dict[str, int], list[str], list[str]]:
    """Give a class's tables the file's rows.

    Return the numbers of rows, the names of the full-text indexes, and the harmless differences.
    """
    progress(f"reading {path.name}")
    with (
        _explained(path, lambda: "reading it"),
        closing(sqlite3.connect(uri := committed_uri(path, scratch), uri=True)) as source,
    ):
        with closing(sqlite3.connect(target)) as empty:
            with DiskStep("read", path):
                keep_header(empty, source, path)
            own = own_names(empty)
            schema = read_schema(empty, own)
        notes = _compare(read_schema(source, own), schema, path, class_name)
        progress(f"checking {path.name}")
        _check_pages(source)
        copier = RowCopier(target, source, uri, progress)
        with _explained(path, lambda: copier.step):
            counts = copier.copy(schema)
    (scratch / COPY_NAME).unlink(missing_ok=True)
    with _explained(path, lambda: "hashing its rows"):
        _sum_rows(target, progress)
    indexes = [name for kind, name, _ in schema.definitions.values() if kind == "virtual table"]
    return _as_users_see_them(counts, indexes), indexes, notes


def _as_users_see_them(counts: dict[str, int], indexes: list[str]) -> dict[str, int]:
    """Count the documents of each FTS5 table, instead of the rows of the tables behind it."""
    for name in indexes:
        parts = {part: counts.pop(f"{name}_{part}", 0) for part in _FTS5_PARTS}
        counts[name] = parts["docsize"] or parts["content"]
    return counts


def _compare(of_file: Schema, of_class: Schema, path: Path, class_name: str) -> list[str]:
    found = differences(of_file, of_class)
    if any(difference.is_fatal for difference in found):
        raise ForeignDataError(
            f"{shown_path(path)} does not fit the schema of {class_name}; nothing was imported",
            why="\n".join(text if is_fatal else f"(allowed) {text}" for text, is_fatal in found),
            try_=(*advice_on_schema(of_file, typed_path(path)),),
        )
    return [difference.text for difference in found]


def _check_pages(source: sqlite3.Connection) -> None:
    """Search for damage, from which a SELECT may silently return too few rows."""
    source.set_progress_handler(lambda: 0, PROGRESS_STEPS)  # lets Python handle signals
    source.execute("PRAGMA ignore_check_constraints = ON")  # those of the class count
    verdict = "ok"
    try:
        (verdict,) = source.execute("PRAGMA quick_check(1)").fetchone()
    except sqlite3.OperationalError as error:
        # The application may have its own collations and functions, which the copy does not need.
        if not str(error).startswith(("no such", "unknown function")):
            raise
    if verdict != "ok":
        damage = sqlite3.DatabaseError(" ".join(verdict.split()))
        damage.sqlite_errorcode = sqlite3.SQLITE_CORRUPT
        raise damage


def _sum_rows(path: Path, progress: Progress) -> None:
    tables = Tables(path, None)
    with closing(tables):
        total = 0
        for name, table in tables.sums.tables().items():
            progress(f"hashing table {name}")
            total += tables.sums.scan(table)
        tables.sums.add(total - tables.sum)


@contextmanager
def _explained(path: Path, step: Callable[[], str]) -> Iterator[None]:
    """Turn SQLite's errors into ours."""
    try:
        yield
    except (sqlite3.Error, UnicodeDecodeError) as error:
        if str(error) in _INTERRUPTED:
            raise KeyboardInterrupt from None
        code = getattr(error, "sqlite_errorcode", 0) & 0xFF
        what = f"{shown_path(path)} was not imported, because {step()} failed"
        if code in _OF_THE_DISK:
            try_ = "make room beside the cluster's directory, and in $TMPDIR for sorting"
            raise StorageError(what, why=str(error), try_=try_) from error
        steps = advice_on_error(error, typed_path(path), is_of_keys=step() == CHECKING_KEYS)
        raise ForeignDataError(what, why=f"{error!s:.2000}", try_=(*steps,)) from error
