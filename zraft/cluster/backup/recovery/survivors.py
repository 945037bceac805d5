"""Reading the data directories that are left of a lost cluster. Nothing is changed."""

import os
from collections.abc import Sequence
from pathlib import Path

from zraft.advice import suggest
from zraft.cluster.backup.snapshot_files import newest_snapshot
from zraft.cluster.connect.supervisors.ownership import last_exit_noted
from zraft.errors import ControlError, DivergedError, ZraftError
from zraft.storage.audit import audit_member, newest_whole_snapshot
from zraft.storage.directory import MEMBER_FILE, has_stale_marks, open_member
from zraft.storage.files import io_error
from zraft.storage.survivors import Survivor, SurvivorComparison, compare
from zraft.storage.watermarks import WatermarkFile
from zraft.system.locks import LOCK_FILE, lock_holder
from zraft.text import join_and


def compare_directories(directories: Sequence[Path]) -> tuple[SurvivorComparison, list[str]]:
    """Compare the logs in one or more directories. Raises as `find_survivors`.

    Also return the names of the replaced members that were left out.
    """
    found, left_out = find_survivors(directories), list[str]()
    for path in [path for one in directories for path in _replaced(one) if path not in directories]:
        if (former := _read_if_needed(path, found)) is None:
            left_out.append(path.name)
        else:
            found.append(former)
    if not found:
        raise ControlError(
            "these directories hold no data of a present member",
            try_="name the directory of each member",
        )
    return compare(sorted(found, key=has_diverged)), left_out  # equal logs keep this order


def has_diverged(survivor: Survivor) -> bool:
    """Return whether a survivor has stopped because its state differed from that of the others."""
    last = last_exit_noted(survivor.member.directory)
    return last is not None and last.reason == DivergedError.code


def _read_if_needed(directory: Path, others: Sequence[Survivor]) -> Survivor | None:
    """Return a replaced member if it has the best log, or still votes according to that log.

    The cluster may have been lost before the replacement was complete.
    """
    try:
        (former,) = find_survivors([directory])
    except ZraftError:
        return None  # that may be why it was replaced
    member, best = former.member, max(others, key=lambda one: one.rank)
    is_copy = any(one.member.member_id == member.member_id for one in others)
    if is_copy or member.cluster_id != best.member.cluster_id:
        return None
    is_needed = former.rank > best.rank or member.member_id in best.configuration.electorate
    return former if is_needed else None


def find_survivors(directories: Sequence[Path]) -> list[Survivor]:
    """Read the given member directories; a cluster directory stands for all its members.

    Raises:
        ControlError: none is there, they are of several clusters, or one is there twice.
        ForeignDataError, StorageError: a directory cannot be read at all.
    """
    found: dict[int, Survivor] = {}
    paths = _member_directories(directories)
    # Before any log: where nodes run, a later mark would be ahead of an earlier look at a log.
    files = [WatermarkFile(one) for one in paths]
    watermarks = [[] if has_stale_marks(file.path.parent) else file.load() for file in files]
    for directory, file, marks in zip(paths, files, watermarks, strict=True):
        member = open_member(directory, needs_log=False)
        writing = lock_holder(directory / LOCK_FILE) is not None
        log = audit_member(member, writing=writing)
        snapshot = newest_snapshot(directory) if writing else newest_whole_snapshot(member)[0]
        one = Survivor(member, log, snapshot, marks, file.term_starts)
        twin = found.get(member.member_id)
        if twin is not None:
            raise ControlError(
                f"{directory} and {twin.member.directory} belong to the same member",
                why="one is a copy of the other, and a copy does not count towards a majority",
                try_="pass only the newer one",
            )
        found[member.member_id] = one
    clusters = {one.member.cluster_id: one.member for one in found.values()}
    if len(clusters) > 1:
        names = [f"{member.directory} of {member.cluster}" for member in clusters.values()]
        raise ControlError(
            "these directories belong to different clusters",
            why=join_and(names),
            try_="pass the directories of one cluster",
        )
    # A member that is passed over would count as lost, although it may have the best log.
    for name in sorted({name for one in found.values() for name in _known_names(one)}):
        if all(one.member.name != name for one in found.values()):
            for directory in directories:
                _require_access(directory / name)
    return list(found.values())


def _known_names(survivor: Survivor) -> set[str]:
    first = {one.name for one in survivor.member.members}
    return first | {one.name for one in survivor.configuration.members}


def _require_access(directory: Path) -> None:
    """Raise StorageError if this user may not look into a directory. `glob` takes it for empty."""
    try:
        os.listdir(directory)
        (directory / MEMBER_FILE).stat()
    except PermissionError as error:
        raise io_error("read", directory, error) from error
    except OSError:
        return  # it holds no member


def _member_directories(directories: Sequence[Path]) -> list[Path]:
    found: list[Path] = []
    for directory in directories:
        _require_access(directory)
        if (directory / MEMBER_FILE).exists():
            found.append(directory)
            continue
        inside = sorted(path.parent for path in directory.glob(f"*/{MEMBER_FILE}"))
        if not inside:
            for path in sorted(directory.glob("*/")):
                _require_access(path)
            raise ControlError(
                f"{directory} holds no data of a node",
                why=f"there is no {MEMBER_FILE} in it or in its subdirectories",
                try_=suggest("doctor", Path("~/.local/state/zraft/default/n1").expanduser()),
            )
        former = _replaced(directory)
        found += [path for path in inside if not path.name.startswith(".") and path not in former]
    return found


def _replaced(directory: Path) -> list[Path]:
    """Return the former members in a cluster's directory whose names have a successor there."""
    former = sorted([*directory.glob("*.quarantine-*"), *directory.glob("*.removed-*")])
    return [path for path in former if (directory / path.stem / MEMBER_FILE).exists()]


def rivals_text(comparison: SurvivorComparison) -> str:
    """Return which survivors hold which history, and whether a log has entries of both."""
    rivals = [one.member.name for one in comparison.rivals]
    others = [one.member.name for one in comparison.survivors if one not in comparison.rivals]
    text = f"the committed entries of {join_and(rivals)} differ from those of {join_and(others)}"
    if not comparison.rejoined_index:
        return text
    return (
        f"{text}. From index {comparison.rejoined_index} on, one side has appended entries of the"
        " other, so its state may mix both"
    )
