"""Turning a chain into an ordinary backup. It is exactly the state of one file's time, or none."""

from dataclasses import dataclass
from itertools import takewhile
from pathlib import Path

from zraft.advice import suggest
from zraft.cluster.backup.continuous.assembly import Assembly, Unusable, remove_partial
from zraft.cluster.backup.continuous.chains import (
    QUIET_MS,
    Chain,
    ChainFile,
    chains_in,
    time_after_now_ms,
)
from zraft.cluster.backup.continuous.destinations import Destination
from zraft.cluster.backup.reporter import Reporter
from zraft.errors import Conflict, ForeignDataError, NotFound
from zraft.inputs.times import format_time
from zraft.protocol.results import Result
from zraft.storage.backups import check_unused
from zraft.storage.files import OS_FILES, DiskStep, sync_rename
from zraft.storage.scratch import Scratch


@dataclass(frozen=True, kw_only=True)
class FetchSpec:
    """What to fetch, and into which new file."""

    destination: Destination
    path: Path
    before_us: int | None = None
    chain: str | None = None
    is_temporary: bool = False
    """The caller checks what it reads, and deletes the file. So nothing is erased or verified."""


class FetchResult(Result, tag="zraft.backup.fetch/1", kw_only=True):
    """A backup, which is verified unless it is temporary."""

    path: str
    cluster: str
    cluster_id: str
    chain: str
    records: int
    revision: int
    time: str
    age_ms: int
    size_bytes: int


def fetch(spec: FetchSpec, report: Reporter) -> FetchResult:
    """Write the newest state, or the last one before a time. After an error, `path` is absent.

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
            backup, last = Assembly(spec, wanted.files, scratch, report).run()
            check_unused(spec.path)
            with DiskStep("create", spec.path):
                backup.path.rename(spec.path)
                sync_rename(OS_FILES, backup.path, spec.path)
    except Unusable as unusable:
        raise _refusal(unusable, whole, chains) from None
    remove_partial(spec.path)
    age_ms = time_after_now_ms() - last.as_of_ms
    if age_ms < -QUIET_MS:
        report.warning(f"{last.as_of} is in the future, so another chain may have a newer state")
    if not last.number and last.as_of_ms == last.time_ms:
        report.warning("zraft 0.15.0 dated this full backup when it was done; its state is older")
    return FetchResult(
        path=str(spec.path),
        cluster=backup.origin.cluster,
        cluster_id=last.cluster_id,
        chain=last.chain,
        records=last.number,
        revision=last.revision,
        time=last.as_of,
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
                f"--chain {last.chain}    revision {last.revision}, at {last.as_of}"
                for last in newest.values()
            ),
        )
    return chains


def _choose(chains: list[Chain], spec: FetchSpec) -> tuple[Chain, Chain]:
    """Return the chain with the latest wanted file, and its part up to that file.

    The last record may still be too late, which only its head tells.
    """

    def is_wanted(file: ChainFile) -> bool:
        return spec.before_us is None or file.time_ms * 1000 < spec.before_us

    # Only a beginning counts: after a clock was set back, a later file can have an earlier time.
    parts = [(chain, Chain([*takewhile(is_wanted, chain.files)])) for chain in chains]
    if found := [(chain, part) for chain, part in parts if part.files]:
        return max(found, key=lambda pair: pair[1].last.as_of_ms)
    oldest = min((chain.files[0] for chain in chains), key=lambda file: file.time_ms)
    place = spec.destination.name if spec.chain is None else f"the chain {spec.chain}"
    raise NotFound(
        f"{place} has no backup from before {format_time(spec.before_us or 0)}",
        why=f"the oldest was finished at {format_time(oldest.time_ms * 1000)}",
        try_=suggest("backup list", spec.destination.name),
    )


def _require_all_files(whole: Chain, wanted: Chain, before_us: int | None) -> None:
    """Rule 11. The file after the wanted ones may be missing too, and be from before the time."""
    is_near = before_us is not None and before_us // 1000 - wanted.last.time_ms <= QUIET_MS
    if whole.missing is not None and whole.missing <= len(wanted.files) - is_near:
        raise Unusable(whole.missing, "missing")


def _refusal(unusable: Unusable, chain: Chain, chains: list[Chain]) -> ForeignDataError:
    """Rule 11: name the time of the last state that does not need the file."""
    first = chain.files[0]
    sound = chain.files[: unusable.number]
    before_ms = chain.files[unusable.number].time_ms
    if sound:  # after its second time, and near enough for `_require_all_files`
        before_ms = min(before_ms, sound[-1].time_ms + QUIET_MS)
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
