"""Read-only check of a member's whole directory: would a start refuse it, and for which file?

`audit_member` asks what a start asks: whether log, end mark, boot counter and snapshot fit
together. It reports a loss and does not raise. To read such a directory anyway, accepting the loss,
use the entries that it returns, or `inspection.inspect_log`, which knows no mark.
"""

from zraft.core.model import EntryId, SnapshotMeta
from zraft.errors import CorruptLogError, StorageError
from zraft.storage.directory import (
    BOOT_FILE,
    Member,
    check_boot,
    has_stale_marks,
    read_retirement,
)
from zraft.storage.files import OS_FILES, DiskStep, Files
from zraft.storage.inspection import LogDamage, LogSummary, inspect_log
from zraft.storage.mark import EndMark, check_owner, read_end_mark
from zraft.storage.recovery import check_fit
from zraft.storage.snapshots.format import parse_snapshot_name
from zraft.storage.snapshots.reader import verify_snapshot

RETIRED = "a directory that was refused before"


def audit_member(member: Member, *, writing: bool = False, files: Files = OS_FILES) -> LogSummary:
    """Return what is left of the member's log; its `damage` also covers the other files.

    `writing`: a process holds the directory. It has passed the check of its start, and replaces
    the other files at any time, so only its log is checked.

    Raises:
        ForeignDataError: a newer version wrote it.
        StorageError: it cannot be read.
    """
    mark: EndMark | None = None
    refusal: CorruptLogError | LogDamage | None = None
    try:
        has_marks = not has_stale_marks(member.directory, files=files)
        if has_marks:
            mark = read_end_mark(member.directory, files=files)  # before the log, which only grows
        if mark is not None:
            check_owner(mark, member.directory, member.identity)
        if not writing:
            if has_marks:
                check_boot(member.directory, files=files)
            if why := read_retirement(member.directory, files=files):
                mark, refusal = None, LogDamage(str(member.directory / BOOT_FILE), 0, RETIRED, why)
    except CorruptLogError as error:
        mark, refusal = None, error
    reaches = None if mark is None else mark.end
    log = inspect_log(member.wal_directory, writing=writing, reaches=reaches, files=files)
    if refusal is None and log.damage is None and not writing:
        marked = EntryId(0, 0) if mark is None else mark.snapshot
        refusal = _check_snapshots(member, log, marked, files)
    if refusal is None:
        return log
    damage = LogDamage(refusal.path, refusal.offset, refusal.what, refusal.why)
    return log._replace(torn=None, damage=damage)


def _check_snapshots(
    member: Member, log: LogSummary, marked: EntryId, files: Files
) -> CorruptLogError | None:
    """Return the error if the snapshots do not fit the log."""
    meta, damaged = newest_whole_snapshot(member, files=files)
    try:
        check_fit(
            member.snapshot_directory, meta, damaged, marked, log.compacted, log.hard_state.term
        )
    except CorruptLogError as error:
        return error
    return None


def newest_whole_snapshot(
    member: Member, *, up_to: int | None = None, files: Files = OS_FILES
) -> tuple[SnapshotMeta | None, list[CorruptLogError]]:
    """Return the snapshot that a start would use, and what is wrong with newer ones.

    Like a start, this checks every byte. It ignores snapshots that end after the index `up_to`, and
    those that a running node replaces meanwhile. Raises as `audit_member`.
    """
    directory = member.snapshot_directory

    def list_names() -> list[str]:
        with DiskStep("list", directory):
            exists = directory.name in files.listdir(member.directory)
            return files.listdir(directory) if exists else []

    found = [(key, name) for name in list_names() if (key := parse_snapshot_name(name))]
    damaged: list[CorruptLogError] = []
    for (index, _), name in sorted(found, reverse=True):
        if up_to is not None and index > up_to:
            continue
        try:
            return verify_snapshot(directory / name, member.identity, files=files), damaged
        except StorageError as error:
            if name not in list_names():
                continue
            if not isinstance(error, CorruptLogError):
                raise
            damaged.append(error)
    return None, damaged
