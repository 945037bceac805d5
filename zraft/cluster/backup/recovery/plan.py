"""Whether a lost cluster may be recovered, and from which survivor.

The plan refuses if a survivor still runs. Without `--accept-loss`, it also refuses if
acknowledged writes may be missing from the best log, and if the survivors seem able to elect a
leader themselves. Only their owner knows whether they are images of an earlier day. If they
hold two histories, it always refuses: the owner has to choose one. That also holds if the best log
has damaged tables, and only a shorter one has whole tables.

With `--skip-entry`, it leaves out commands and migrations that stop every node
(`cluster.recovery.replay`). All nodes of the new cluster start from one state, so they cannot
disagree about what was skipped.
"""

import contextlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from msgspec.structs import replace

from zraft.advice import quoted, suggest
from zraft.cluster.backup.backups import damage_in_needed_files, origin_of
from zraft.cluster.backup.migrations import names_class_version
from zraft.cluster.backup.recovery.replay import ReplayOptions, find_fatal_entries
from zraft.cluster.backup.recovery.survivors import has_diverged, rivals_text
from zraft.cluster.backup.reporter import Reporter
from zraft.config import BUILT_IN_MACHINE
from zraft.core.model import EntryType
from zraft.errors import Conflict, ControlError, LockedError, NotRunning
from zraft.protocol.entries import decode_entry
from zraft.storage.backups import BackupOrigin
from zraft.storage.state_directories import STATE_DIRECTORY
from zraft.storage.survivors import Survivor, SurvivorComparison
from zraft.system.locks import LOCK_FILE, lock_holder
from zraft.text import join_and
from zraft.topology.paths import (
    ClusterFile,
    check_cluster_name,
    cluster_dir,
    read_cluster_file,
    state_root,
)


@dataclass(frozen=True, kw_only=True)
class RecoverySpec:
    """Which cluster to make of the survivors, and what its owner agrees to lose."""

    comparison: SurvivorComparison
    name: str
    nodes: int | None = None
    accept_loss: bool = False
    skip: Sequence[int] = ()  # the indices of entries to leave out
    replay: ReplayOptions  # for the check of `skip`
    timeout_ms: int  # for the start of the new cluster


@dataclass(frozen=True, kw_only=True)
class RecoveryPlan:
    """A recovery that has passed its checks."""

    spec: RecoverySpec
    environ: Mapping[str, str]
    survivor: Survivor  # whose state the new cluster gets
    origin: BackupOrigin
    backup_path: Path
    nodes: int | None
    inherited: ClusterFile | None  # the old cluster, with only the settings that the new one keeps


def plan_recovery(spec: RecoverySpec, environ: Mapping[str, str], report: Reporter) -> RecoveryPlan:
    """Choose the survivor to start from, and create nothing.

    Raises:
        ControlError: the new cluster exists, or an entry cannot be skipped (exit 2).
        Conflict: there is a quorum, or acknowledged writes may be lost (exit 5).
        LockedError: a survivor runs (exit 75).
    """
    comparison, nodes = spec.comparison, spec.nodes
    check_recoverable(comparison, accept_loss=spec.accept_loss, skipping=bool(spec.skip))
    name = check_cluster_name(spec.name)
    if cluster_dir(name, environ).exists():
        raise ControlError(
            f'cluster "{name}" already exists',
            why="recovery creates a new cluster and never replaces one",
            try_="choose another name",
        )
    old = _cluster_file(comparison)
    origin = lost_origin(comparison)
    if old is None:
        report.warning(
            "no cluster.toml is beside these directories: the log is taken for that of the"
            " key-value store, and the old settings are unknown. If the cluster had classes or a"
            " state machine, put its cluster.toml beside one of them"
        )
    best = _best_with_whole_tables(comparison, origin, report)
    if has_diverged(best):
        report.warning(
            f"{best.member.name} has the best log, but it stopped because its state differed from"
            " the others', so acknowledged results may change. To keep another node's results,"
            " up to the end of its log, name only its directory"
        )
    if spec.skip:
        _check_skipped(spec, best, origin, report)
        nodes = nodes or len(comparison.configuration.voters)
    return RecoveryPlan(
        spec=spec,
        environ=environ,
        survivor=best,
        origin=origin,
        backup_path=state_root(environ) / f"{name}.zbak",
        nodes=nodes,
        inherited=old if spec.skip else _only_testing(old),
    )


def check_recoverable(
    comparison: SurvivorComparison, *, accept_loss: bool, skipping: bool = False
) -> None:
    """Refuse if recovery is not needed, not possible yet, or may lose writes without consent."""
    best = comparison.best
    for one in comparison.survivors:
        holder = lock_holder(one.member.directory / LOCK_FILE)
        if holder is not None:
            raise LockedError(
                f"{one.member.directory} is in use",
                why=f"process {holder} uses it, so its log may still grow",
                try_=suggest("cluster down", cluster=best.member.cluster),
            )
    find = ["find the missing directories"] if comparison.missing else []
    if not best.last_id.index and not (best.member.directory / STATE_DIRECTORY).exists():
        raise Conflict(
            "no state is left in these directories",
            why="none has a snapshot, or a log from its first entry on",
            try_=(*find, suggest("backup restore FILE", cluster="NAME")),
        )
    if comparison.rivals:
        raise Conflict(
            "these directories hold two histories, and a cluster can continue only one",
            why=f"a majority has run from older copies: {rivals_text(comparison)}",
            try_=tuple(
                f"name only {quoted(one.member.directory)}    keeps the writes of"
                f" {one.member.name}, up to index {one.last_id.index}"
                for one in (*comparison.rivals, best)
            ),
        )
    if comparison.has_quorum and not (skipping or accept_loss):
        raise Conflict(
            "there is nothing to recover",
            why="a majority of the voters is here: they can elect a leader, and nothing is lost",
            try_=(
                suggest("cluster up", cluster=best.member.cluster),
                "if a start refuses their state's files, repeat the command with --accept-loss",
                "if they stop because their states differ, repeat the command with --accept-loss",
                "if these are images of an earlier time, repeat the command with --accept-loss",
            ),
        )
    if comparison.may_be_lost and not accept_loss:
        here = join_and([one.member.name for one in comparison.survivors])
        left = f"only {here} left; the missing members may have committed more on their own"
        whys = [left] if comparison.missing else []
        for one in comparison.survivors:
            if (damage := one.log.damage) is not None:
                whys.append(f"{one.member.name} has lost data: {damage.what}: {damage.why}")
        if comparison.known_index > best.last_id.index:
            whys.append(f"entries up to {comparison.known_index} are known to have been committed")
        raise Conflict(
            f"acknowledged writes after index {best.last_id.index} may be lost",
            why="\n".join(whys),
            try_=(*find, "repeat the command with --accept-loss"),
        )


def _best_with_whole_tables(
    comparison: SurvivorComparison, origin: BackupOrigin, report: Reporter
) -> Survivor:
    """Return the survivor to start from. Every new node gets a copy of its damage, if it has any.

    Raises:
        Conflict: the owner has to choose between whole tables and the latest writes.
    """

    def damage_of(survivor: Survivor) -> str:
        if survivor.snapshot is None:
            return ""
        with report.working(f"checking the tables of {survivor.member.name}"):
            return damage_in_needed_files(survivor.member, origin, survivor.snapshot)

    best, *others = comparison.survivors
    damage = damage_of(best)
    if not damage:
        return best
    problem = f"the tables of {best.member.name} are damaged"
    whole = next((other for other in others if other.last_id.index and not damage_of(other)), None)
    if whole is None:
        report.warning(f"{problem}, and there is no other copy: {damage}")
        return best
    if whole.last_id == best.last_id:
        report.warning(f"{problem}, so those of {whole.member.name} are taken: {damage}")
        return whole
    raise Conflict(
        f"{problem}, and the log of {whole.member.name} is shorter",
        why=damage,
        try_=tuple(
            f"name only {quoted(survivor.member.directory)}    keeps {tables} tables, and the"
            f" writes up to index {survivor.last_id.index}"
            for survivor, tables in ((whole, "whole"), (best, "damaged"))
        ),
    )


def _check_skipped(
    spec: RecoverySpec, best: Survivor, origin: BackupOrigin, report: Reporter
) -> None:
    """Refuse to keep a fatal entry, or to skip a harmless one, which would lose a write."""
    entries, skip = best.log.entries, spec.skip
    first = entries.first_index if best.snapshot is None else best.snapshot.index + 1
    for index in skip:
        is_replayed = max(first, entries.first_index) <= index <= entries.last_index
        payload = entries.payloads[index - entries.first_index] if is_replayed else None
        if payload is None or not _can_be_skipped(payload):
            raise ControlError(
                f"--skip-entry: {index} is not a command or migration of {best.member.name}'s log",
                why=f"only those from index {first} to {entries.last_index} can be skipped",
                try_=suggest("doctor", best.member.directory, replay=True, cluster=""),
            )
    fatal = {one.log_index: one for one in find_fatal_entries(best, origin, spec.replay, report)}
    if left := [one for index, one in fatal.items() if index not in skip]:
        flags = " ".join(f"--skip-entry {one.log_index}" for one in left)
        raise Conflict(
            "the log would still stop every node",
            why="\n".join(map(str, left)),
            try_=f"repeat the command with {flags}",
        )
    harmless = [index for index in skip if index not in fatal]
    if harmless and not spec.accept_loss:
        raise Conflict(
            f"entry {harmless[0]} does not stop the state machine here",
            why="it may have been acknowledged, and later commands may depend on it",
            try_="leave it out, or repeat the command with --accept-loss",
        )


def _can_be_skipped(payload: bytes) -> bool:
    return decode_entry(payload).type == EntryType.COMMAND or names_class_version(payload)


def lost_origin(comparison: SurvivorComparison) -> BackupOrigin:
    """Return which state machine the lost cluster ran; without a cluster file, the built-in."""
    cluster = _cluster_file(comparison)
    name = comparison.best.member.cluster
    return BackupOrigin(name, BUILT_IN_MACHINE, "") if cluster is None else origin_of(cluster)


def _only_testing(cluster: ClusterFile | None) -> ClusterFile | None:
    """Keep only whether faults are allowed: they stay refused until they are allowed by name."""
    if cluster is None:
        return None
    return replace(cluster, settings={"testing": cluster.settings.get("testing", {})})


def _cluster_file(comparison: SurvivorComparison) -> ClusterFile | None:
    """Return the cluster file beside any survivor: the best may be a copy from another host."""
    for one in comparison.survivors:
        with contextlib.suppress(NotRunning):
            return read_cluster_file(one.member.directory.absolute().parent)
    return None
