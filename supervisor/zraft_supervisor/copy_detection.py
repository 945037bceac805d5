"""`supervisor/moved`: this host has a new path or address, and may be a copy of the real one.

Other hosts cannot tell a copy from the original, so a purge from here would reach them. Only nodes
that keep running show that the directory has taken the host's place: the nodes of an outdated copy
are refused. While they run, they are the proof. The note ends when `cluster down` stops them.
"""

from __future__ import annotations

import contextlib
from pathlib import Path

from zraft.storage.files import OS_FILES, replace_file
from zraft.storage.private import disk_errors
from zraft.topology.paths import MOVED_FILE
from zraft_supervisor.listener import TcpListener


def note_move(directory: Path) -> None:
    """Record the move durably. Raises StorageError."""
    with disk_errors(_note(directory)):
        replace_file(OS_FILES, _note(directory), b"")


def forget_move(directory: Path) -> None:
    """Record that nodes have run here. Not synced: a note that returns only spares other hosts."""
    with contextlib.suppress(OSError):
        _note(directory).unlink()


def doubt_about(directory: Path, listener: TcpListener) -> str:
    """Return why a host without running nodes may be a copy; empty if nothing suggests that."""
    if not listener.endpoint or listener.is_unconfirmed:
        return "it is not reached at that address"
    if _note(directory).exists():
        return "its path or address has changed, and its nodes do not run"
    return ""


def _note(directory: Path) -> Path:
    return directory / MOVED_FILE
