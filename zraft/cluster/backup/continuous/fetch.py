"""Turning a chain into an ordinary backup. It is exactly the state of one file's time, or none."""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from itertools import pairwise, takewhile
from pathlib import Path

from zraft.advice import suggest
from zraft.cluster.backup.backups import rewrite_backup, verify_backup
from zraft.cluster.backup.continuous.background import in_background
from zraft.cluster.backup.continuous.chains import (
    QUIET_MS,
    Chain,
    ChainFile,
    chains_in,
    time_after_now_ms,
)
from zraft.cluster.backup.continuous.destinations import Destination
from zraft.cluster.backup.continuous.folder import write_file
from zraft.cluster.backup.continuous.records import decode_record
from zraft.cluster.backup.fold import Changes, store_reader
from zraft.cluster.backup.reporter import Reporter, counted
from zraft.cluster.backup.revisions import saved_store
from zraft.errors import (
    Conflict,
    CorruptLogError,
    DecodeError,
    ForeignDataError,
    NotFound,
    VersionError,
)
from zraft.inputs.times import format_time
from zraft.protocol.results import Result
from zraft.storage.backups import Backup, check_unused, open_backup, read_sections
from zraft.storage.files import OS_FILES, DiskStep, sync_rename
from zraft.storage.scratch import Scratch

READS_AT_ONCE = 32  # a day has thousands of records, and each takes a round trip to S3


@dataclass(frozen=True, kw_only=True)
class FetchSpec:
    """What to fetch, and into which new file."""

    destination: Destination
    path: Path
    before_us: int | None = None
    chain: str | None = None


class FetchResult(Result, tag="zraft.backup.fetch/1", kw_only=True):
    """A verified backup."""

    path: str
    cluster: str
    cluster_id: str
    chain: str
    records: int
    revision: int
    time: str
    age_ms: int
    size_bytes: int


class _Unusable(Exception):
    """A file of the chain is missing or damaged."""

    def __init__(self, number: int, state: str, why: str = "") -> None:
        super().__init__(number, state, why)
        self.number, self.state, self.why = number, state, why


def fetch(spec: FetchSpec, report: Reporter) -> FetchResult:
    """Write the newest state, or the last one before a time. After an error, there is no file.

    Raises:
        NotFound: there is no such backup (exit 4).
        Conflict: the destination has several clusters, and the spec names no chain (exit 5).
        ForeignDataError: a file is missing, damaged, or of a newer format (exit 65).
        StorageError: a file cannot be read or written, or the new one exists (exit 74).
    """
    check_unused(spec.path)
    with report.working("listing"):
        chains = _candidates(spec)
    whole, wanted = _choose(chains, spec)
    try:
        _require_all_files(whole, wanted, spec.before_us)
        with Scratch.within(spec.path.parent) as scratch, report.working("fetching"):
            backup = _assemble(spec.destination, wanted.files, scratch, report)
            check_unused(spec.path)
            with DiskStep("create", spec.path):
                backup.path.rename(spec.path)
                sync_rename(OS_FILES, backup.path, spec.path)
    except _Unusable as unusable:
        raise _refusal(unusable, whole, chains) from None
    last = wanted.last
    age_ms = time_after_now_ms() - last.time_ms
    if age_ms < -QUIET_MS:
        report.warning(f"{last.time} is in the future, so another chain may have a newer state")
    return FetchResult(
        path=str(spec.path),
        cluster=backup.origin.cluster,
        cluster_id=last.cluster_id,
        chain=last.chain,
        records=last.number,
        revision=last.revision,
        time=last.time,
        age_ms=age_ms,
        size_bytes=backup.meta.size_bytes,
    )


def _candidates(spec: FetchSpec) -> list[Chain]:
    name = spec.destination.name
    chains = [c for c in chains_in(spec.destination.paths()) if spec.chain in {None, c.last.chain}]
    if not chains:
        what = "no backups" if spec.chain is None else f'no chain "{spec.chain}"'
        raise NotFound(f"{name} has {what}", try_="the folder or prefix that backup follow got")
    newest = {chain.last.cluster_id: chain.last for chain in chains}
    if len(newest) > 1:  # rule 12
        raise Conflict(
            f"{name} has backups of {len(newest)} clusters",
            why="the newest may be of an empty cluster that replaced the lost one",
            try_=tuple(
                f"--chain {last.chain}    revision {last.revision}, at {last.time}"
                for last in newest.values()
            ),
        )
    return chains


def _choose(chains: list[Chain], spec: FetchSpec) -> tuple[Chain, Chain]:
    """Return the chain with the latest wanted file, and its part up to that file."""

    def is_wanted(file: ChainFile) -> bool:
        return spec.before_us is None or file.time_ms * 1000 < spec.before_us

    # Only a beginning counts: after a clock was set back, a later file can have an earlier time.
    parts = [(chain, Chain([*takewhile(is_wanted, chain.files)])) for chain in chains]
    if found := [(chain, part) for chain, part in parts if part.files]:
        return max(found, key=lambda pair: pair[1].last.time_ms)
    oldest = min((chain.files[0] for chain in chains), key=lambda file: file.time_ms)
    place = spec.destination.name if spec.chain is None else f"the chain {spec.chain}"
    raise NotFound(
        f"{place} has no backup from before {format_time(spec.before_us or 0)}",
        why=f"the oldest is from {oldest.time}",
        try_=suggest("backup list", spec.destination.name),
    )


def _require_all_files(whole: Chain, wanted: Chain, before_us: int | None) -> None:
    """Rule 11. The file after the wanted ones may be missing too, and be from before the time."""
    is_near = before_us is not None and before_us // 1000 - wanted.last.time_ms <= QUIET_MS
    if whole.missing is not None and whole.missing <= len(wanted.files) - is_near:
        raise _Unusable(whole.missing, "missing")


def _assemble(
    destination: Destination, files: list[ChainFile], scratch: Path, report: Reporter
) -> Backup:
    full, result = scratch / "full.zbak", scratch / "fetched.zbak"
    with DiskStep("write", full):
        write_file(full, counted(destination.get(files[0].path), "fetched", report))
    try:
        backup = open_backup(full)
        store = saved_store(backup)
        found = f"{backup.cluster_id:016x}", 0 if store is None else store.revision
        if found != (files[0].cluster_id, files[0].revision):
            raise _Unusable(0, "damaged", "it is another backup than its name says")
        changes = _changes(destination, backup, files, report) if files[1:] else None
        report.progress("applying the records")
        rewrite_backup(backup, result, changes)
        del changes
    except (CorruptLogError, DecodeError) as error:
        raise _Unusable(0, "damaged", error.why) from error
    full.unlink()
    return verify_backup(result, report.progress)  # which needs the memory that the changes had


def _changes(
    destination: Destination, backup: Backup, files: list[ChainFile], report: Reporter
) -> Changes:
    """Return the sum of the records."""
    saved = {row[0] for rows in store_reader(read_sections(backup)).items() for row in rows}
    changes = Changes(files[-1].revision)
    for (before, file), data in zip(
        pairwise(files), _contents(destination, files[1:]), strict=True
    ):
        report.progress(f"record {file.number:,} of {len(files) - 1:,}")
        try:
            record = decode_record(data)
        except DecodeError as error:
            raise _Unusable(file.number, "damaged", error.what) from error
        except VersionError as error:
            raise _Unusable(file.number, "from a newer zraft", error.what) from error
        if (record.path, record.after) != (file.path, before.revision):
            raise _Unusable(file.number, "damaged", "it is another record than its name says")
        changes.rows.update((row[0], row) for row in record.puts)
        changes.ttls_ms.update(record.ttls_ms)
        for key in record.deletes:
            if key in saved:
                changes.rows[key] = None
            else:  # a queue makes millions of such keys in a day
                changes.rows.pop(key, None)
    return changes


def _contents(destination: Destination, files: list[ChainFile]) -> Iterator[bytes]:
    """Yield the files in order. Only their first pieces are read ahead, to spare the memory."""
    for start in range(0, len(files), READS_AT_ONCE):
        streams = [destination.get(file.path) for file in files[start : start + READS_AT_ONCE]]
        firsts = [in_background(partial(next, stream, b"")) for stream in streams]
        for first, rest in zip(firsts, streams, strict=True):
            yield b"".join([first.result(), *rest])


def _refusal(unusable: _Unusable, chain: Chain, chains: list[Chain]) -> ForeignDataError:
    """Rule 11: name the time of the last state that does not need the file."""
    first = chain.files[0]
    sound = chain.files[: unusable.number]
    before_ms = sound[-1].time_ms + 1 if sound else first.time_ms
    ways = []
    if any(one.files[0].time_ms < before_ms for one in chains):
        ways.append(f"--before {format_time(before_ms * 1000)}    gives the last state before it")
    ways.append("--chain NAME    takes another chain, if backup list shows one")
    which = f"record {unusable.number}" if unusable.number else "the full backup"
    return ForeignDataError(
        f"{which} of the chain {first.chain} is {unusable.state}; nothing was fetched",
        why=unusable.why,
        try_=tuple(ways),
    )
