"""Checks that a file which zraft has found by itself does not belong to another user."""

import os
import stat
from pathlib import Path


def other_owner(path: Path) -> int | None:
    """Return the uid of a file, or of the link to it, unless it is ours or root's; OSError."""
    owners = path.lstat().st_uid, path.stat().st_uid
    return next((uid for uid in owners if uid not in {0, os.geteuid()}), None)


def is_shared(directory: Path) -> bool:
    """Return whether any user may have made a directory or its files, as in or below /tmp."""
    real = Path(os.path.realpath(directory))
    existing = filter(os.path.exists, (real, *real.parents))
    return any(one.stat().st_mode & stat.S_IWOTH for one in existing)
