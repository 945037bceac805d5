"""Saving a backup from a member's disk, and verifying one by loading it.

    copy     turns a member's snapshot into a backup, chunk by chunk, and checks every byte.
    save     needs no help from the node, but memory for its whole state: it loads the newest
             snapshot and the log up to an index into a fresh state machine in this process.
    verify   checks every byte, loads all of it into a fresh state machine, and compares the digest
             with the one in the backup.

`copy` and `save` leave out deleted values: the store's history, the sessions, and the remains in
SQLite's pages (`fold`). The `purpose` tells them how much of that they can erase.
They `warn` of each database whose damage prevents that.

The node writes its log while this module reads it; `storage.inspection` explains why that is safe.
If the log was compacted between the two reads, a newer snapshot has the entries: both are read
again.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import ExitStack, closing, suppress
from functools import partial
from itertools import chain, repeat
from pathlib import Path
from typing import Any, cast

from zraft.advice import quoted, suggest
from zraft.cluster.backup.fold import Changes, Fold, without_sessions
from zraft.cluster.backup.migrations import (
    Migration,
    migration_in,
    names_class_version,
    without_migration,
)
from zraft.cluster.backup.reporter import Progress, counted_sections
from zraft.cluster.backup.scratch import ScratchDirectories, copy_state
from zraft.cluster.backup.scrubbing import Purpose
from zraft.cluster.backup.snapshot_files import snapshot_paths
from zraft.config import BUILT_IN_MACHINE, Machine
from zraft.core.model import Command, Configuration, EntryType, SnapshotMeta
from zraft.errors import (
    ChangedResultError,
    ControlError,
    CorruptLogError,
    DecodeError,
    StorageError,
    UnusableStateError,
)
from zraft.inputs.files import shown_path
from zraft.machine.authorized_keys import KeyTable
from zraft.machine.base import CommandError, Ctx, StateMachine
from zraft.machine.durable.directories import Directories
from zraft.machine.durable.versioned import VersionedRunner
from zraft.machine.levels import (
    FIRST,
    NEWEST,
    WITH_BACKUP_SETTINGS,
    WITH_HISTORY,
    Level,
    encode_level,
)
from zraft.machine.load import load_machine
from zraft.machine.object_settings import load_objects
from zraft.machine.replica import Replica
from zraft.machine.sections import ACCESS, CHECKPOINT, MACHINE, Section, held_for_restore, level_in
from zraft.protocol.entries import EntryCodec
from zraft.storage.audit import newest_whole_snapshot
from zraft.storage.backups import (
    Backup,
    BackupOrigin,
    Destination,
    as_backup_error,
    open_backup,
    read_sections,
    write_backup,
)
from zraft.storage.directory import Member, open_member
from zraft.storage.files import OS_FILES, DiskStep, sync_directory
from zraft.storage.inspection import LogSummary, inspect_log
from zraft.storage.segment import corrupt
from zraft.storage.settled import VerifiedDigest, VerifiedDigestFile
from zraft.storage.snapshots.files import kept_whole
from zraft.storage.snapshots.format import parse_snapshot_name, snapshot_name
from zraft.storage.snapshots.reader import read_chunks, read_snapshot_meta
from zraft.storage.state_directories import STATE_DIRECTORY
from zraft.topology.addresses import KnownKey
from zraft.topology.paths import ClusterFile

READ_ATTEMPTS = 5  # snapshots may be replaced while they are read
COPY_ATTEMPTS = 3  # even an idle node replaces a full snapshot, and then drops notes


def _silent(text: str) -> None:
    pass


def copy_snapshot(
    directory: Path,
    path: Destination,
    origin: BackupOrigin,
    *,
    index: int,
    purpose: Purpose = Purpose.CHAIN,
    progress: Progress = _silent,
    warn: Progress = _silent,
) -> Backup | None:
    """Write a member's newest snapshot as a backup; return None if it lacks the entry `index`.

    Raises:
        StorageError: the snapshot is damaged, a disk operation failed, or `path` exists.
    """
    member = open_member(directory, needs_log=False)
    for _ in range(READ_ATTEMPTS):
        found = (parse_snapshot_name(one.name) for one in member.snapshot_directory.glob("*"))
        newest = max(filter(None, found), default=None)
        if newest is None or newest[0] < index:
            return None
        source = member.snapshot_directory / snapshot_name(*newest)
        try:
            meta = read_snapshot_meta(source, member.identity)
            sections = counted_sections(read_chunks(source, meta), "copied", progress)
            head = next(sections, ("", b""))
            if head[0] == CHECKPOINT:
                return None
            level, sections = level_in(head[1]), chain([head], sections)
            with kept_whole(source):  # a stream may be slow, and cannot begin again
                read = partial(_checked_chunks, source, meta, progress)
                meta, sections = _without_deleted(
                    source, meta, origin, sections, read, purpose=purpose, warn=warn
                )
                recorded = _for_level(origin, level)
                return write_backup(path, member.cluster_id, meta, recorded, sections)
        except StorageError:
            if source.exists():  # otherwise a newer snapshot has replaced it
                raise
    raise _kept_changing(member)


def _checked_chunks(source: Path, meta: SnapshotMeta, progress: Progress) -> Iterator[Section]:
    return counted_sections(read_chunks(source, meta), "checked", progress)


def save_backup(
    directory: Path,
    path: Destination,
    origin: BackupOrigin,
    *,
    index: int,
    writing: bool,
    skip: Collection[int] = (),
    purpose: Purpose = Purpose.CHAIN,
    progress: Progress = _silent,
    warn: Progress = _silent,
) -> Backup:
    """Write a backup of the state after entry `index`, from the member's disk in `directory`.

    Args:
        index: an entry that the member holds and that is committed.
        writing: whether a process may be appending to the log.
        skip: indices of commands that count as refused, or of migrations that count as failed.

    Raises:
        StorageError: the data is incomplete or damaged, a disk operation failed, or `path` exists.
        ConfigError: the state machine cannot be loaded.
    """
    member = open_member(directory, needs_log=False)

    def before(position: int, _migration: Migration | None) -> None:
        if position % 1024 == 0:
            progress(f"replaying entry {position:,} of {index:,}")

    replica, configuration = replay(
        member, origin, index=index, writing=writing, skip=skip, before=before, progress=progress
    )
    if not replica.applied.index:
        replica.close()
        raise StorageError(
            f"{directory} holds no state", why="it has neither a log nor whole tables"
        )
    if not writing and replica.durables is not None:
        for database in replica.durables.databases:
            database.clears_copies = False  # a rescue takes the last copy, even a malformed one
    origin = _for_level(origin, replica.level)
    applied = replica.applied
    meta = SnapshotMeta(
        applied.index, applied.term, configuration, applied.log_time_ms, replica.digest()
    )
    with closing(replica):
        meta, sections = _without_deleted(
            directory,
            meta,
            origin,
            counted_sections(replica.snapshot(), "written", progress),
            lambda: zip(repeat(MACHINE), replica.machine.snapshot()),
            purpose=purpose,
            warn=warn,
        )
        return write_backup(path, member.cluster_id, meta, origin, sections)


def rewrite_backup(
    backup: Backup,
    path: Path,
    changes: Changes | None = None,
    *,
    snapshot: tuple[SnapshotMeta, Iterator[Section]] | None = None,
    purpose: Purpose = Purpose.FINAL,
    progress: Progress = _silent,
    warn: Progress = _silent,
) -> Backup:
    """Write a backup again, with later changes and without deleted values.

    A `snapshot` replaces the backup's, and must have the same store.

    Raises:
        StorageError: the backup is damaged, a disk operation failed, or `path` exists.
    """
    meta, sections = snapshot or (backup.meta, read_sections(backup))
    meta, sections = _without_deleted(
        backup.path,
        meta,
        backup.origin,
        counted_sections(sections, "copied", progress),
        lambda: counted_sections(read_sections(backup), "checked", progress),
        changes=changes,
        purpose=purpose,
        warn=warn,
    )
    return write_backup(path, backup.cluster_id, meta, backup.origin, sections)


def _without_deleted(
    source: Path,
    meta: SnapshotMeta,
    origin: BackupOrigin,
    sections: Iterator[Section],
    read_store: Callable[[], Iterable[Section]],
    *,
    changes: Changes | None = None,
    purpose: Purpose,
    warn: Progress,
) -> tuple[SnapshotMeta, Iterator[Section]]:
    """Return a snapshot as a backup has it. Raises CorruptLogError if it is damaged."""
    head = next(sections)
    level, sections = level_in(head[1]), chain([head], sections)
    try:
        if _has_history(origin, level):
            fold = Fold(meta, read_store, changes, purpose=purpose)
            for warning in fold.warnings:
                warn(warning)
            meta, sections = fold.meta, fold.sections(sections)
        elif changes is not None:
            raise DecodeError("it has no store that records could change")
        return (
            without_sessions(meta, sections) if level.number <= NEWEST.number else (meta, sections)
        )
    except DecodeError as error:
        raise corrupt("its store is damaged", source, 0, error.what) from error


def _has_history(origin: BackupOrigin, level: Level) -> bool:
    """Return whether the state is the built-in store, with a history that this version can drop."""
    return origin.machine == BUILT_IN_MACHINE and WITH_HISTORY <= level.number <= NEWEST.number


def _for_level(origin: BackupOrigin, level: Level) -> BackupOrigin:
    """Return an origin that the release of that level can restore."""
    return origin._replace(settings=None) if level.number < WITH_BACKUP_SETTINGS else origin


def verify_backup(
    path: Path, progress: Progress = _silent, extract: Path | None = None, *, scans: bool = True
) -> Backup:
    """Read and load a whole backup; return its metadata.

    The files of durable machines go to the new directory `extract`, or else to a temporary one.
    Without `scans`, they are not searched for damage that they had before the backup.

    Raises:
        CorruptLogError: it is damaged, or its content does not match its digest (exit 65).
        ForeignDataError: a newer format (exit 65).
        ConfigError: its state machine cannot be loaded (exit 78).
    """
    backup = open_backup(path)
    meta = backup.meta
    directories = None if extract is None else ScratchDirectories(parent=extract.parent)
    replica = _new_replica(backup.origin, directories)
    if extract is not None and replica.durables is None:
        raise ControlError(
            f"{shown_path(path)} has no files to extract", why="it holds no zraft.Database"
        )
    try:
        with as_backup_error(path):
            sections = counted_sections(read_sections(backup), "read", progress)
            sections = held_for_restore(sections, meta, runs_users_code=replica.runs_users_code)
            _restore(replica, meta, sections, path)
        if scans:
            _verify_files(replica, progress)
    except UnusableStateError as error:
        raise UnusableStateError(
            f"the state's files in {shown_path(path)} are damaged",
            why=error.why,
            try_=(
                "another backup, perhaps with another leader",
                "--skip-hash-check    takes them as they are",
            )[: 1 + scans],
        ) from error
    finally:
        replica.close()
    if directories is not None and extract is not None:
        for runner in replica.durables or ():
            if isinstance(runner, VersionedRunner):
                _make_plain(runner.directory, may_be_damaged=not scans)
        with DiskStep("create", extract):
            for directory in (*directories.root.glob("*/"), directories.root):
                sync_directory(OS_FILES, directory)
            directories.root.rename(extract)
            sync_directory(OS_FILES, extract.parent)
    return backup


def _make_plain(directory: Path, *, may_be_damaged: bool) -> None:
    import sqlite3

    from zraft.cluster.backup.sqlite.headers import make_plain
    from zraft.faults.sqlite_files import FILE_NAME

    try:
        make_plain(directory / FILE_NAME)
    except sqlite3.Error as error:
        is_damage = getattr(error, "sqlite_errorcode", 0) & 0xFF == sqlite3.SQLITE_CORRUPT
        if not (may_be_damaged and is_damage):  # a rescue takes the file as it is
            what = f"the tables of {directory.name} cannot be extracted"
            raise StorageError(what, why=str(error), try_="a disk with more room") from error


def _verify_files(replica: Replica, progress: Progress = _silent) -> None:
    for runner in replica.durables or ():
        progress(f"checking the files of {runner.name}")
        runner.verify()


def has_state_files(member: Member) -> bool:
    """Return whether a member has the files of a durable machine, or a checkpoint of some."""
    if (member.directory / STATE_DIRECTORY).exists():
        return True
    return any(map(_is_checkpoint, snapshot_paths(member.directory)))


def _is_checkpoint(path: Path) -> bool:
    return next(read_chunks(path, read_snapshot_meta(path)), ("", b""))[0] == CHECKPOINT


def verify_state_files(member: Member, origin: BackupOrigin) -> None:
    """Check a copy of a member's files against its checkpoint, and read all of them.

    Raises:
        UnusableStateError: they are damaged, or a start would refuse them.
        ZraftError: they cannot be checked.
    """
    for attempts_left in reversed(range(COPY_ATTEMPTS)):
        try:
            _verify_copy(member, origin, max(snapshot_paths(member.directory), default=None))
        except StorageError as error:
            if isinstance(error, UnusableStateError) or not attempts_left:
                raise
        else:
            return


def damage_in_needed_files(member: Member, origin: BackupOrigin, snapshot: SnapshotMeta) -> str:
    """Return what is wrong with the files that a replay from a stopped member's snapshot needs.

    Only a checkpoint needs any. Without one, `replay` can do without damaged files.
    """
    path = member.snapshot_directory / snapshot_name(*snapshot.last_id)
    try:
        if _is_checkpoint(path):
            _verify_copy(member, origin, path)
    except UnusableStateError as error:
        return error.why or error.what
    return ""


def _verify_copy(member: Member, origin: BackupOrigin, path: Path | None) -> None:
    with closing(_new_replica(origin, copy_state(member))) as replica:
        if path is not None and _is_checkpoint(path):  # this fails if the node has replaced it
            meta = read_snapshot_meta(path)
            _restore(replica, meta, read_chunks(path, meta), path)
        _verify_files(replica)


def has_digest(backup: Backup) -> bool:
    """Return whether a backup's digest covers its machine's state. Raises as `load_machine`."""
    with closing(_new_replica(backup.origin)) as replica:
        return replica.has_digest


def origin_of(cluster: ClusterFile) -> BackupOrigin:
    """Return what a backup records about this cluster."""
    machine = cluster.settings.get("machine", {})
    name, directory = machine.get("name", BUILT_IN_MACHINE), machine.get("directory", "")
    settings = {  # a file that was edited may have other types, which no backup must contain
        section: {key: value for key, value in values.items() if isinstance(value, int | str)}
        for section, values in cluster.settings.items()
    }
    return BackupOrigin(cluster.name, str(name), str(directory), settings or None)


def machine_of(origin: BackupOrigin) -> Machine:
    """Return the state machine and the classes of a backup's cluster."""
    objects = (origin.settings or {}).get("machine", {}).get("objects", "")
    return Machine(origin.machine, origin.directory, str(objects))


def _new_replica(origin: BackupOrigin, directories: Directories | None = None) -> Replica:
    machine = machine_of(origin)
    objects = load_objects(machine, Path.cwd()) if machine.objects else []
    return Replica(
        load_machine(origin.machine, origin.directory),
        objects=objects,
        directories=directories or ScratchDirectories(),
    )


def keys_in(backup: Backup) -> list[KnownKey]:
    """Return the access keys that are valid in a backup's state, and so after a restore."""
    return [
        KnownKey(key.hex(), grant.role.decode(), grant.label.decode(errors="replace"))
        for key, grant in key_table_of(backup)
        if not grant.is_over(backup.meta.log_time_ms)
    ]


def key_table_of(backup: Backup) -> KeyTable:
    """Return the table of keys in a backup, without reading the state machine."""
    for section, chunk in read_sections(backup):
        if section == MACHINE:  # below level 3, there is no table
            break
        if section == ACCESS:
            return KeyTable.thaw([chunk])
    return KeyTable()


def replay(
    member: Member,
    origin: BackupOrigin,
    *,
    index: int,
    writing: bool,
    skip: Collection[int] = (),
    before: Callable[[int, Migration | None], None] | None = None,
    progress: Progress = _silent,
) -> tuple[Replica, Configuration]:
    """Return the state after entry `index`, and the configuration in effect there.

    The commands at `skip` count as refused, and the migrations as failed. `before` gets each index
    before its entry is applied, with the migration that the entry holds.
    Like a node's start, this passes over a damaged snapshot if the log reaches back far enough.
    It goes on to the member's recorded digest, and raises ChangedResultError if that differs.

    Unless the member is `writing`, the files of its durable machines may be ahead of all that is
    left of its log. The state then has those files, and their index.
    """
    # Read before the log, which then has its entry.
    file = VerifiedDigestFile(member.directory, member.identity)
    for attempt in range(READ_ATTEMPTS):
        meta, damaged = newest_whole_snapshot(member, up_to=index)
        path = None if meta is None else member.snapshot_directory / snapshot_name(*meta.last_id)
        try:
            if path is not None and _is_checkpoint(path):
                replica = _new_replica(origin, copy_state(member))
            else:
                ahead = None if writing else _with_files_beyond(index, member, origin)
                replica = ahead or _new_replica(origin)
            for database in replica.durables.databases if replica.durables else ():
                database.refused_indices = file.refused
            configuration = member.configuration
            if meta is not None and path is not None:
                _restore(
                    replica, meta, counted_sections(read_chunks(path, meta), "read", progress), path
                )
                configuration = meta.configuration
            log = inspect_log(member.wal_directory, writing=writing)
        except StorageError:
            if path is None or path.exists():
                raise
            continue  # a newer snapshot replaced it
        stored_index = _stored_index(replica)  # the files have only entries that are committed
        reaches_files = log.entries.first_index - 1 <= replica.applied.index
        reaches_files &= stored_index <= log.entries.last_index
        if writing or reaches_files:
            index = max(index, stored_index)
        if replica.applied.index >= min(index, log.entries.first_index - 1):
            is_recorded = _is_comparable(file.verified, replica, log, skip)
            first = replica.applied.index + 1
            if is_recorded:
                configuration = _apply(
                    replica, log, member, configuration, file.verified.index, skip, before
                )
                if replica.history.at(file.verified.index) != file.verified.digest:
                    raise _changed_results(member, first, file)
                index = max(index, file.verified.index)
            configuration = _apply(replica, log, member, configuration, index, skip, before)
            if stored_index > index:
                _skip_to_files(replica)
            return replica, configuration
        if damaged:
            raise damaged[0]
        if attempt == READ_ATTEMPTS - 1 or not writing:
            raise _gap_before_log(member, replica.applied.index, log)
    raise _kept_changing(member)


def _stored_index(replica: Replica) -> int:
    return max((runner.stored_index for runner in replica.durables or ()), default=0)


def _with_files_beyond(index: int, member: Member, origin: BackupOrigin) -> Replica | None:
    """Return a replica with a copy of a member's files, if they are whole and past `index`."""
    if not (member.directory / STATE_DIRECTORY).exists():
        return None
    with suppress(UnusableStateError), ExitStack() as unless_used:
        replica = unless_used.enter_context(closing(_new_replica(origin, copy_state(member))))
        if _stored_index(replica) > index:
            _verify_files(replica)
            unless_used.pop_all()
            return replica
    return None


def _skip_to_files(replica: Replica) -> None:
    """Continue from the files, because the log has lost the entries that lead to them."""
    index = _stored_index(replica)
    if replica.level == FIRST:  # the entry that raised it is lost too, and classes need it
        raised = Command(encode_level(NEWEST.number), EntryType.LEVEL)
        _, term, log_time_ms = replica.applied
        payload = EntryCodec().encode(raised, term=max(term, 1), log_time_ms=log_time_ms)
        replica.apply(replica.applied.index + 1, payload)
    for runner in replica.durables or ():
        if runner.is_replaying:
            runner.skip_replay()
            if runner.name in replica.objects.loaded:
                replica.objects.note_change(runner.name, index)
    replica.applied = Ctx(index, replica.applied.term, replica.applied.log_time_ms)


def _is_comparable(
    record: VerifiedDigest, replica: Replica, log: LogSummary, skip: Collection[int]
) -> bool:
    """Return whether a replay from this state will reach the recorded entry, skipping none."""
    entries = log.entries
    if not entries.first_index - 1 <= replica.applied.index < record.index <= entries.last_index:
        return False
    has_entry = entries.terms[record.index - entries.first_index] == record.term
    return has_entry and all(skipped > record.index for skipped in skip)


def _changed_results(member: Member, first: int, file: VerifiedDigestFile) -> ChangedResultError:
    return ChangedResultError(
        f"the installed code changes results among the entries {first} to {file.verified.index}",
        why=f"{member.name} ran them with another class, library, data file, Python or SQLite,"
        " or a command is not deterministic",
        try_=(
            "repeat this with the code that the node ran",
            f"if that code is lost, this lets earlier results change: rm {quoted(file.path)}",
        ),
    )


def _kept_changing(member: Member) -> StorageError:
    return StorageError(
        f"{member.directory} cannot be read consistently",
        why="snapshots came faster than they could be read",
        try_="pause the node for it: " + suggest("node pause", member.name),
    )


def _restore(
    replica: Replica, meta: SnapshotMeta, sections: Iterator[tuple[str, bytes]], path: Path
) -> None:
    """Restore a whole snapshot and check its digest."""
    try:
        replica.restore(Ctx(meta.index, meta.term, meta.log_time_ms), sections)
    except DecodeError as error:
        raise corrupt("its state machine cannot load it", path, 0, str(error)) from error
    for _ in sections:  # also verify the sections that the machine did not read
        pass
    if replica.digest() != meta.digest:
        why = f"it has {replica.digest():016x}, and {meta.digest:016x} was saved"
        raise corrupt("the state has another digest", path, 0, why)


def _apply(
    replica: Replica,
    log: LogSummary,
    member: Member,
    configuration: Configuration,
    index: int,
    skip: Collection[int],
    before: Callable[[int, Migration | None], None] | None,
) -> Configuration:
    entries = log.entries
    if index == replica.applied.index:
        return configuration
    if index > entries.last_index:
        raise _too_short(member, log, index)
    begin = replica.applied.index + 1 - entries.first_index
    payloads = entries.payloads[begin : index + 1 - entries.first_index]
    machine = replica.machine
    refusing = cast(StateMachine, _Refusing(machine))
    for position, payload in enumerate(payloads, replica.applied.index + 1):
        if before is not None:
            before(position, migration_in(payload, replica))
        if position in skip and names_class_version(payload):
            replica.apply(position, without_migration(position, payload, replica))
            continue
        replica.machine = refusing if position in skip else machine
        replica.apply(position, payload)
        replica.machine = machine
    if replica.applied.index == 0:
        raise StorageError(f"{member.directory} holds nothing yet", why="no entry was committed")
    for position, found in EntryCodec().configurations(payloads):
        configuration = found._replace(index=entries.first_index + begin + position)
    return configuration


class _Refusing:
    """A state machine's stand-in for a skipped command.

    The session caches the refusal, so the client's retries of the command are not run either.
    """

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine

    def apply(self, ctx: Ctx, command: bytes) -> bytes:
        raise CommandError("an operator skipped this command, because it stopped every node")

    def __getattr__(self, name: str) -> Any:
        return getattr(self._machine, name)


def _gap_before_log(member: Member, have: int, log: LogSummary) -> CorruptLogError:
    start = log.entries.first_index
    why = f"the log starts at {start}, the snapshot ends at {have}"
    return corrupt("a hole between snapshot and log", member.snapshot_directory, 0, why)


def _too_short(member: Member, log: LogSummary, index: int) -> StorageError:
    damage = log.damage
    if damage is not None:
        return corrupt(damage.what, Path(damage.path), damage.offset, damage.why)
    return StorageError(
        f"{member.directory} does not hold entry {index}",
        why=f"its log ends at {log.entries.last_index}",
        try_=suggest("backup save") + " again; it uses the current leader",
    )
