"""The files of an unfinished `host rekey`: `rekey/host.key`, and the old key in `rekey/old`.

With `--dir`, the user may have a directory of that name, and so may a node. So only these files are
ever replaced or deleted there.
"""

import contextlib
import re
from pathlib import Path

from zraft.errors import ControlError
from zraft.storage.files import OS_FILES, PRIVATE_DIRECTORY, DiskStep, replace_file, sync_directory
from zraft.storage.private import sync_names
from zraft.topology.keys import KEY_FILE, KeyPair, write_key_pair
from zraft.topology.paths import STAGING_DIRECTORY

OLD_FILE = "old"
_KEY = re.compile(rb"[0-9a-f]{64}\n?")


def stage(directory: Path, keys: KeyPair, old: str) -> None:
    """Store the new key durably: once the others have it, this host cannot return without it.

    Raises:
        ControlError: a file of the user's is in the way (exit 2).
        StorageError: a disk operation failed (exit 74).
    """
    aside = directory / STAGING_DIRECTORY
    with DiskStep("write", aside):
        if (aside / OLD_FILE).exists() and not _holds_key(aside / OLD_FILE):
            raise ControlError(
                f"{aside / OLD_FILE} is in the way; nothing was changed",
                why="zraft keeps the old key there, and did not write this file",
                try_="move it away, then the same command again",
            )
        aside.mkdir(mode=PRIVATE_DIRECTORY, exist_ok=True)
        replace_file(OS_FILES, aside / OLD_FILE, old.encode())
        write_key_pair(aside, keys)
        sync_directory(OS_FILES, directory)


def remove_staged(directory: Path) -> None:
    """Delete the files durably, and their directory if that empties it. Raises OSError.

    If the key returned after a power cut, the next `host rekey` would take it for its new one.
    """
    aside = directory / STAGING_DIRECTORY
    keys = [path for path in (aside / OLD_FILE, aside / KEY_FILE) if _holds_key(path)]
    partial = [aside / f"{name}.tmp" for name in (OLD_FILE, KEY_FILE)]
    ours = [*keys, *filter(_is_partial, partial)]
    if not ours:
        return
    for path in ours:
        path.unlink()
    sync_names(aside / KEY_FILE)
    with contextlib.suppress(OSError):
        aside.rmdir()
        sync_directory(OS_FILES, directory)


def _holds_key(path: Path) -> bool:
    return _is_small(path) and _KEY.fullmatch(path.read_bytes()) is not None


def _is_partial(path: Path) -> bool:
    """Return whether a file is what an interrupted write of a key leaves."""
    return _is_small(path) and not path.read_bytes().strip(b"0123456789abcdef\n\0")


def _is_small(path: Path) -> bool:
    return path.is_file() and path.stat().st_size <= 65
