"""Small JSON notes from a node to the process that started it, or to anyone who finds it.

    readiness pipe   lines of progress while it recovers, then one line when it serves; then closed
    node.json        who runs here: pid, start ticks, boot id, incarnation, endpoints
    progress.json    how far it is, while it loads its data
    exit.json        why it ended, if it ended by itself; no file means a crash

Nothing here can stop a node: it ignores a parent that is gone, a full pipe and a full disk. Only
the lock proves which process owns a directory, not these files.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

import msgspec

from zraft import clock
from zraft.system import procfs

NODE_FILE = "node.json"
EXIT_FILE = "exit.json"
PROGRESS_FILE = "progress.json"
PROGRESS_EVERY_MS = 1000


class ReadyPipe:
    """The write end of a pipe to the parent, or None if no process waits for this node."""

    def __init__(self, fd: int | None) -> None:
        """Own the descriptor from now on."""
        self._fd = fd
        self._next_ms = clock.now_ms() + PROGRESS_EVERY_MS
        if fd is not None:
            try:
                os.set_blocking(fd, False)  # a parent that does not read must not block us
                os.set_inheritable(fd, False)
            except OSError:
                self._fd = None

    def progress(self, text: str) -> None:
        """Report how far recovery is, at most once a second."""
        now_ms = clock.now_ms()
        if self._fd is not None and now_ms >= self._next_ms:
            self._next_ms = now_ms + PROGRESS_EVERY_MS
            self._write({"progress": text})

    def ready(self, note: dict[str, object]) -> None:
        """Report that the node serves, and close the pipe."""
        self._write(note)
        self.close()

    def close(self) -> None:
        """Close the pipe. If no line came before, the parent knows that the start failed."""
        if self._fd is not None:
            os.close(self._fd)
            self._fd = None

    def _write(self, note: dict[str, object]) -> None:
        if self._fd is not None:
            with contextlib.suppress(OSError):  # EPIPE: the parent is gone
                os.write(self._fd, msgspec.json.encode(note) + b"\n")


def process_note(incarnation: int) -> dict[str, object]:
    """Return who this process is: pid, start ticks, boot id, incarnation."""
    pid = os.getpid()
    stat = procfs.read_stat(pid)
    assert stat is not None, "a process can see itself"
    return {
        "pid": pid,
        "start_ticks": stat.start_ticks,
        "boot_id": procfs.boot_id(),
        "incarnation": incarnation,
    }


def process_age_ms() -> int:
    """Return how long this process has existed, including the interpreter's start; to 10 ms."""
    stat = procfs.read_stat(os.getpid())
    assert stat is not None, "a process can see itself"
    return clock.now_ms() - stat.start_ticks * 1000 // os.sysconf("SC_CLK_TCK")


def write_node_file(directory: Path, note: dict[str, object]) -> None:
    """Write to the directory who runs here, and delete the note on how the last process ended."""
    with contextlib.suppress(OSError):
        (directory / EXIT_FILE).unlink(missing_ok=True)
    _replace(directory / NODE_FILE, note)


def write_progress_file(directory: Path, text: str, steps: int) -> None:
    """Write to the directory what this process is busy with, and how many steps it has taken."""
    _replace(directory / PROGRESS_FILE, {"pid": os.getpid(), "text": text, "steps": steps})


def remove_progress_file(directory: Path) -> None:
    """Delete the note of `write_progress_file`."""
    with contextlib.suppress(OSError):
        (directory / PROGRESS_FILE).unlink()


def write_exit_file(
    directory: Path, *, code: int, reason: str, error: str = "", why: str = ""
) -> None:
    """Write to the directory how this process ends, and that it no longer runs.

    Args:
        reason: one word for programs ("SIGTERM", "control", an error's code).
        error, why: sentences for people; empty for an orderly stop.
    """
    note: dict[str, object] = {"pid": os.getpid(), "code": code, "reason": reason}
    if error:
        note |= {"error": error, "why": why}
    _replace(directory / EXIT_FILE, note)
    with contextlib.suppress(OSError):
        (directory / NODE_FILE).unlink(missing_ok=True)


def _replace(path: Path, note: dict[str, object]) -> None:
    temporary = path.with_name(path.name + ".tmp")
    with contextlib.suppress(OSError):
        temporary.write_bytes(msgspec.json.encode(note) + b"\n")
        temporary.chmod(0o600)
        temporary.replace(path)
