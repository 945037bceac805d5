"""Copies of the files of a member's durable machines. Tools never open the files themselves."""

from __future__ import annotations

import os
import shutil
import stat
from pathlib import Path

from zraft.advice import suggest
from zraft.cluster.backup.scratch import ScratchDirectories
from zraft.errors import LockedError
from zraft.storage.directory import Member
from zraft.storage.files import SUFFIX_TEMPORARY, io_error
from zraft.storage.state_directories import STATE_DIRECTORY


def copy_state(member: Member) -> ScratchDirectories:
    """Return a copy that is what a kill of the node would have left.

    Raises:
        LockedError: the node has changed the files meanwhile.
        StorageError: they cannot be read, or the copy has no room.
    """
    source = member.directory / STATE_DIRECTORY
    _require_access(source)
    copy, before = ScratchDirectories(member.identity), _stamps(source)
    try:
        for directory in source.glob("*"):
            if directory.is_dir() and directory.suffix != SUFFIX_TEMPORARY:
                shutil.copytree(directory, copy.root / directory.name)
    except OSError as error:
        if _stamps(source) == before:
            raise io_error(f"copy {source} to", copy.root, error) from error
    if before is None or _stamps(source) != before:
        raise LockedError(
            f"{member.name} changed its state's files while they were read",
            try_=suggest("node stop", member.name, cluster=member.cluster),
        )
    return copy


def _require_access(path: Path) -> None:
    """Raise StorageError for what this user may not read. A copy would lack it, as if lost."""
    try:
        if stat.S_ISDIR(path.stat().st_mode):
            for inner in path.iterdir():
                _require_access(inner)
        else:
            os.close(os.open(path, os.O_RDONLY | os.O_NONBLOCK))
    except PermissionError as error:
        raise io_error("read", path, error) from error
    except OSError:
        return  # the copy finds out whether the node has changed it


def _stamps(directory: Path) -> dict[Path, tuple[int, int]] | None:
    try:
        found = {path: path.lstat() for path in directory.rglob("*")}
    except FileNotFoundError:
        return None
    return {path: (one.st_mtime_ns, one.st_size) for path, one in found.items()}
