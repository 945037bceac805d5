"""The temporary files of backups and restores: a converted backup, and a replica's tables.

Tools never open the files of a member's durable machines, only copies of them.
"""

import hashlib
import os
import shutil
import stat
import weakref
from functools import cached_property
from pathlib import Path

from zraft.advice import suggest
from zraft.cluster.backup.reporter import Reporter
from zraft.core.model import Configuration, MemberId, MemberInfo
from zraft.errors import LockedError
from zraft.machine.durable.directories import TemporaryDirectories
from zraft.storage.directory import Member
from zraft.storage.files import SUFFIX_TEMPORARY, DiskStep, io_error
from zraft.storage.scratch import IMPORT_PREFIX, Scratch
from zraft.storage.state_directories import STATE_DIRECTORY

ANY_MEMBERS = Configuration((MemberId(1),), members=(MemberInfo(MemberId(1), "n1"),))
"""A backup must name members, which the restore then replaces."""


def scratch_path(link: Path, directory: str | None) -> Path:
    """Return the scratch directory of a restore, given the cluster's entry in STATE and `--dir`.

    It is not in $TMPDIR, which is often in memory. An interrupted import needs the same name again,
    and must never find another cluster's file there.
    """
    if directory is None:
        return link.with_name(f"{IMPORT_PREFIX}{link.name}")
    home = Path(directory).expanduser().absolute()
    digest = hashlib.sha256(os.fsencode(home.name)).hexdigest()[:16]
    return home.parent / f"{IMPORT_PREFIX}{link.name}-{digest}"


def scratch_directory(path: Path | None = None, report: Reporter | None = None) -> Scratch:
    """Take the scratch directory at `path`, or a new one in $TMPDIR. Raises StorageError."""
    if path is None:
        return Scratch.within()

    def on_wait() -> None:
        if report is not None:
            report.warning(f"waiting for another command, which uses {path}")

    with DiskStep("create", path):
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    return Scratch(path, on_wait)


class ScratchDirectories(TemporaryDirectories):
    """`TemporaryDirectories` that the next command removes, if this one is killed."""

    def __init__(self, owner: tuple[int, int] = (0, 0), parent: Path | None = None) -> None:
        self.owner = owner
        self._parent = parent

    @cached_property
    def root(self) -> Path:  # type: ignore[override]
        """It is made on first use, because most replicas have no files."""
        scratch = Scratch.within(self._parent)
        weakref.finalize(self, scratch.close)
        with DiskStep("write", scratch.path):
            (scratch.path / "state").mkdir(mode=0o700)
        return scratch.path / "state"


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
