"""Power cuts on a real file system: track what is not synced, and lose a part of it.

`kill -9` loses nothing, because the page cache survives it. So `TrackedFiles` passes every change
on to the real files, and remembers how to undo it until it is synced. `cut_power` undoes a random
part. The simulated disk loses data by the same model:

- Any subset of a file's unsynced sectors survives. So writes are lost, reordered or torn, but only
  at sectors. A lost sector has its old bytes, or zeros.
- A prefix of each directory's unsynced changes survives.
- Files and directories are independent: a synced file is gone if its name was not synced.

What was written before the tracking began counts as durable, except in files that are never synced
(`lose_content`).
"""

import contextlib
import os
import shutil
import stat
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import NamedTuple

from zraft import clock
from zraft.core.model import Random
from zraft.faults.files import FilesLayer
from zraft.protocol.node import PowerLoss
from zraft.system.files import reopen
from zraft.system.filesystem import Files

SECTOR_BYTES = 512
SYNC_MS = 10
"""What tracking adds to each sync. On a fast disk, a cut would rarely find anything unsynced."""

_Inode = tuple[int, int]  # device and number


def surviving_share(random: Random) -> float:
    """Draw the chance that an unsynced sector of one file survives: none, some, or all of them."""
    return random.random() * 1.2 - 0.1


def surviving_changes(random: Random, count: int) -> int:
    """Draw how many of a directory's first unsynced changes survive."""
    return int(random.random() * (count + 1))


def lose_content(path: Path, random: Random) -> None:
    """Leave a file that was never synced whole, empty, full of zeros, cut short or missing."""
    with contextlib.suppress(FileNotFoundError):
        content = path.read_bytes()
        remains = (content, b"", bytes(len(content)), content[: len(content) // 2], None)
        if (left := remains[int(random.random() * len(remains))]) is None:
            path.unlink()
        else:
            path.write_bytes(left)


@dataclass(slots=True)
class _UnsyncedFile:
    """A file with unsynced changes, and its durable content where that may differ."""

    fd: int  # our own: the node may close its descriptor, or delete the file
    durable_bytes: int
    old_sectors: dict[int, bytes] = field(default_factory=dict)  # by offset

    def remember(self, start: int, end: int) -> None:
        """Keep the durable content of a range that is about to change."""
        for at in range(start - start % SECTOR_BYTES, end, SECTOR_BYTES):
            if at not in self.old_sectors:
                is_old = at < self.durable_bytes
                self.old_sectors[at] = os.pread(self.fd, SECTOR_BYTES, at) if is_old else b""

    def lose(self, random: Random, share: float) -> tuple[int, int]:
        """Put back some old sectors; return the bytes of the changed and of the lost sectors."""
        size_bytes = min(os.fstat(self.fd).st_size, self.durable_bytes)
        if size_bytes < self.durable_bytes and random.random() >= share:
            size_bytes = self.durable_bytes  # the truncation is lost
        sectors = sorted(self.old_sectors.items())
        changed_bytes = lost_bytes = 0
        for at, old, new in [(at, old, os.pread(self.fd, SECTOR_BYTES, at)) for at, old in sectors]:
            padded = old.ljust(len(new), b"\0")
            count = 0 if padded == new else len(new)  # zeros ahead of the log are no data
            changed_bytes += count
            if new and random.random() < share:
                size_bytes = max(size_bytes, at + len(new))
            else:
                os.pwrite(self.fd, padded, at)
                lost_bytes += count
        os.ftruncate(self.fd, size_bytes)
        return changed_bytes, lost_bytes


class _UnsyncedName(NamedTuple):
    """A change of a directory that is not synced."""

    undo: Callable[[], None]
    deleted_fd: int | None = None  # keeps the content of a file that the change deleted


class TrackedFiles(FilesLayer):
    """A layer over the real file system that can lose what was not synced."""

    def __init__(self, below: Files) -> None:
        super().__init__(below)
        self.writes = 0
        self._files: dict[_Inode, _UnsyncedFile] = {}
        self._names: dict[Path, list[_UnsyncedName]] = {}  # by directory, oldest first
        self._is_changing = False
        self._postponed: Callable[[], None] | None = None

    # --------------------------------------------------------------------------------------- calls

    def open(self, path: Path, flags: int, mode: int = 0o600) -> int:
        """Open a file, which may create or empty it."""
        with self._change():
            is_new = not path.exists()
            fd = self.below.open(path, flags & ~os.O_TRUNC, mode)
            if is_new:
                self._add_name(path, partial(path.unlink, missing_ok=True))
            elif flags & os.O_TRUNC:
                self._truncate(fd, 0)
            return fd

    def pwrite(self, fd: int, data: bytes | memoryview, offset: int) -> int:
        """Write to a file."""
        with self._change():
            self._remember(fd, offset, offset + len(data))
            self.writes += 1
            return self.below.pwrite(fd, data, offset)

    def truncate(self, fd: int, size_bytes: int) -> None:
        """Cut a file to its first bytes."""
        with self._change():
            self._truncate(fd, size_bytes)

    def fdatasync(self, fd: int) -> None:
        """Make a file durable."""
        self._sync(fd, self.below.fdatasync)

    def fsync(self, fd: int) -> None:
        """Make a file, or the names in a directory, durable."""
        self._sync(fd, self.below.fsync)

    def rename(self, source: Path, target: Path) -> None:
        """Rename a file within its directory."""
        assert source.parent == target.parent
        with self._change(), _kept(target) as replaced_fd:
            self.below.rename(source, target)
            self._add_name(target, partial(_rename_back, source, target, replaced_fd), replaced_fd)

    def unlink(self, path: Path) -> None:
        """Delete the name of a file."""
        with self._change(), _kept(path) as fd:
            self.below.unlink(path)
            self._add_name(path, partial(_bring_back, path, fd), fd)

    def mkdir(self, path: Path, mode: int = 0o700) -> None:
        """Create a directory."""
        with self._change():
            self.below.mkdir(path, mode)
            self._add_name(path, partial(shutil.rmtree, path))

    def rmdir(self, path: Path) -> None:
        """Delete an empty directory."""
        with self._change():
            self.below.rmdir(path)
            self._forget_names(path)
            self._add_name(path, partial(path.mkdir, 0o700))

    # ------------------------------------------------------------------------------------- the cut

    def between_changes(self, act: Callable[[], None]) -> None:
        """Call `act` now; or, from a signal handler that interrupted a change, right after it."""
        if self._is_changing:
            self._postponed = act
        else:
            act()

    def cut_power(self, random: Random) -> PowerLoss:
        """Lose a random part of what is not synced. The process must not use its files again."""
        # The first draw speaks for all files, so that a test can choose a seed that keeps nothing.
        loses_all = bool(self._files) and surviving_share(random) <= 0
        contents = [
            file.lose(random, 0 if loses_all else surviving_share(random))
            for file in self._files.values()
        ]
        unsynced_names = lost_names = 0
        for directory in sorted(self._names, reverse=True):  # each before its parent
            changes = self._names[directory]
            lost = changes[surviving_changes(random, len(changes)) :]
            for change in reversed(lost):
                change.undo()
            unsynced_names += len(changes)
            lost_names += len(lost)
        return PowerLoss(
            unsynced_bytes=sum(changed for changed, _ in contents),
            lost_bytes=sum(lost for _, lost in contents),
            unsynced_names=unsynced_names,
            lost_names=lost_names,
        )

    def stop_tracking(self) -> None:
        """Forget everything, and close the descriptors that kept it."""
        for directory in [*self._names]:
            self._forget_names(directory)
        while self._files:
            os.close(self._files.popitem()[1].fd)

    # -------------------------------------------------------------------------------------- inside

    @contextlib.contextmanager
    def _change(self) -> Iterator[None]:
        """Keep a change and its record together: no cut comes between them."""
        self._is_changing = True
        try:
            yield
        finally:
            self._is_changing = False
            if self._postponed is not None:
                self._postponed()

    def _truncate(self, fd: int, size_bytes: int) -> None:
        self._remember(fd, size_bytes, os.fstat(fd).st_size)
        self.below.truncate(fd, size_bytes)

    def _remember(self, fd: int, start: int, end: int) -> None:
        if self._is_gone(fd):
            return
        inode = _inode(fd)
        if inode not in self._files:
            own_fd = reopen(fd)
            self._files[inode] = _UnsyncedFile(own_fd, os.fstat(fd).st_size)
        self._files[inode].remember(start, end)

    def _is_gone(self, fd: int) -> bool:
        """Return whether a file is durably deleted, so that its content no longer matters."""
        kept = (change.deleted_fd for changes in self._names.values() for change in changes)
        return os.fstat(fd).st_nlink == 0 and all(
            other is None or _inode(other) != _inode(fd) for other in kept
        )

    def _add_name(
        self, path: Path, undo: Callable[[], None], deleted_fd: int | None = None
    ) -> None:
        self._names.setdefault(path.parent, []).append(_UnsyncedName(undo, deleted_fd))

    def _sync(self, fd: int, sync: Callable[[int], None]) -> None:
        clock.pause(SYNC_MS)
        sync(fd)  # a cut until here strikes before the sync is complete
        with self._change():
            if stat.S_ISDIR(os.fstat(fd).st_mode):
                for directory in [*self._names]:
                    if os.path.samestat(directory.stat(), os.fstat(fd)):
                        self._forget_names(directory)
            elif (file := self._files.pop(_inode(fd), None)) is not None:
                os.close(file.fd)

    def _forget_names(self, directory: Path) -> None:
        for change in self._names.pop(directory, ()):
            if change.deleted_fd is not None:
                os.close(change.deleted_fd)
        for inode in [inode for inode, file in self._files.items() if self._is_gone(file.fd)]:
            os.close(self._files.pop(inode).fd)


def _inode(fd: int) -> _Inode:
    found = os.fstat(fd)
    return found.st_dev, found.st_ino


@contextlib.contextmanager
def _kept(path: Path) -> Iterator[int | None]:
    """Yield a descriptor of a file, or None if there is none. Close it only on an error."""
    fd = os.open(path, os.O_RDONLY) if path.is_file() else None
    try:
        yield fd
    except OSError:
        if fd is not None:
            os.close(fd)
        raise


def _rename_back(source: Path, target: Path, replaced_fd: int | None) -> None:
    with contextlib.suppress(FileNotFoundError):  # nodes share known.json, and are cut together
        target.rename(source)
    _bring_back(target, replaced_fd)


def _bring_back(path: Path, fd: int | None) -> None:
    """Give a deleted file its name again, as a copy: a deleted file cannot be linked."""
    if fd is not None:
        with open(fd, "rb", closefd=False) as deleted, path.open("wb") as copy:
            deleted.seek(0)
            shutil.copyfileobj(deleted, copy)
        path.chmod(stat.S_IMODE(os.fstat(fd).st_mode))
