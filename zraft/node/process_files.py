"""The JSON files and the readiness pipe through which a node reports its process state.

    readiness pipe   lines of progress while it recovers, then one line when it serves; then closed
    node.json        the process: pid, start ticks, boot id, incarnation, endpoints
    progress.json    its progress, while it loads its data
    exit.json        why it exited; no file means a crash

Nothing here can stop a node: it ignores a parent that is gone, a full pipe and a full disk. Only
the lock proves which process owns a directory, not these files.
"""

import contextlib
import os
from pathlib import Path

import msgspec

from zraft import clock
from zraft.protocol.node import PowerLoss
from zraft.system import processes
from zraft.system.filesystem import replacing

NODE_FILE = "node.json"
EXIT_FILE = "exit.json"
PROGRESS_FILE = "progress.json"
PROGRESS_EVERY_MS = 1000


class ReadyPipe:
    """The write end of a pipe to the parent, or None if no process waits for this node."""

    def __init__(self, fd: int | None) -> None:
        """Take ownership of the descriptor."""
        self._fd = fd
        self._next_ms = clock.now_ms() + PROGRESS_EVERY_MS
        if fd is not None:
            try:
                os.set_blocking(fd, False)  # a parent that does not read must not block us
                os.set_inheritable(fd, False)
            except OSError:
                self._fd = None

    def progress(self, text: str) -> None:
        """Report the progress of recovery, at most once a second."""
        now_ms = clock.now_ms()
        if self._fd is not None and now_ms >= self._next_ms:
            self._next_ms = now_ms + PROGRESS_EVERY_MS
            self._write({"progress": text})

    def ready(self, note: dict[str, object]) -> None:
        """Report that the node serves, and close the pipe."""
        self._write(note)
        self.close()

    def close(self) -> None:
        """Close the pipe. Without a readiness line, the parent treats the start as failed."""
        if self._fd is not None:
            os.close(self._fd)
            self._fd = None

    def _write(self, note: dict[str, object]) -> None:
        if self._fd is not None:
            with contextlib.suppress(OSError):  # EPIPE: the parent is gone
                os.write(self._fd, msgspec.json.encode(note) + b"\n")


def process_note(incarnation: int) -> dict[str, object]:
    """Return this process's identity: pid, start ticks, boot id, incarnation."""
    pid = os.getpid()
    stat = processes.read_stat(pid)
    assert stat is not None, "a process can see itself"
    return {
        "pid": pid,
        "start_ticks": stat.start_ticks,
        "boot_id": processes.boot_id(),
        "incarnation": incarnation,
    }


def process_age_ms() -> int:
    """Return how long this process has existed, including the interpreter's start; to 10 ms."""
    return processes.own_age_ms()


def write_node_file(directory: Path, note: dict[str, object]) -> None:
    """Write `node.json`, and delete the previous process's `exit.json`."""
    with contextlib.suppress(OSError):
        (directory / EXIT_FILE).unlink(missing_ok=True)
    _replace(directory / NODE_FILE, note)


def write_progress_file(directory: Path, text: str, steps: int) -> None:
    """Write `progress.json`: the current activity and the number of steps so far."""
    _replace(directory / PROGRESS_FILE, {"pid": os.getpid(), "text": text, "steps": steps})


def remove_progress_file(directory: Path) -> None:
    """Delete `progress.json`."""
    with contextlib.suppress(OSError):
        (directory / PROGRESS_FILE).unlink()


def write_exit_file(
    directory: Path,
    *,
    code: int,
    reason: str,
    error: str = "",
    why: str = "",
    power_loss: PowerLoss | None = None,
    may_restart: bool = False,
    lost: str = "",
) -> None:
    """Write `exit.json`, and delete `node.json` unless the power was cut.

    Args:
        reason: one word for programs ("SIGTERM", "control", an error's code).
        error, why: sentences for people; empty for an orderly stop.
        power_loss: what an injected power cut has lost.
        may_restart: in spite of `code`; see `zraft.node.crashes`.
        lost: a sentence about a file that the next start needs, after an orderly stop.
    """
    note: dict[str, object] = {"pid": os.getpid(), "code": code, "reason": reason}
    if may_restart:
        note["may_restart"] = True
    if lost:
        note["lost"] = lost
    if error:
        note |= {"error": error, "why": why}
    if power_loss is not None:
        note["power_loss"] = power_loss
    _replace(directory / EXIT_FILE, note)
    if power_loss is None:
        with contextlib.suppress(OSError):
            (directory / NODE_FILE).unlink(missing_ok=True)


def _replace(path: Path, note: dict[str, object]) -> None:
    with contextlib.suppress(OSError), replacing(path, sync="nothing") as write:
        write(msgspec.json.encode(note) + b"\n")
