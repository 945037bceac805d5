"""Gives a member files of its own, after its directory was copied with hard links (`cp -al`).

The log, the mark and the tables are written in place, which would change both directories.
Refusing to start is no option: the links of a backup tool would keep a crashed node down.
"""

import stat
from collections.abc import Callable
from pathlib import Path

from zraft.storage.directory import SNAPSHOT_DIRECTORY
from zraft.storage.files import DiskStep
from zraft.system.filesystem import replacing
from zraft.system.locks import LOCK_FILE

PIECE_BYTES = 1 << 20
_TEMPORARY = "unlinking.tmp"


def copy_linked_files(directory: Path, on_progress: Callable[[str], None]) -> None:
    """Replace each file that has a second link by a copy; StorageError. Hold the lock first."""
    with DiskStep("list", directory):
        paths = [path for path in directory.rglob("*") if _is_shared(path)]
    for path in paths:
        with (
            DiskStep("copy the hard-linked", path),
            path.open("rb") as old,
            replacing(path, temporary=_TEMPORARY) as write,
        ):
            while piece := old.read(PIECE_BYTES):
                on_progress(f"copying {path.name}, which has a second link")
                write(piece)


def _is_shared(path: Path) -> bool:
    if path.name in {LOCK_FILE, _TEMPORARY} or path.parent.name == SNAPSHOT_DIRECTORY:
        return False  # we hold the lock on this very file, and a snapshot is never changed
    try:
        found = path.lstat()
    except FileNotFoundError:  # a temporary file of another process
        return False
    return stat.S_ISREG(found.st_mode) and found.st_nlink > 1
