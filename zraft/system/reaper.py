"""Ends the processes that a command started, if the zraft that runs it is killed with SIGKILL.

The kernel then signals only the command itself, and a shell or `go test` leaves its children
behind. With a terminal they share their process group with others, so they are known by a variable
in their environment. A process that has left the session or dropped the variable is spared.
A process that zraft has paused continues in any case.

macOS hides the environment of its own programs, such as `sh` and `sleep`. Those count if they are
in the command's own group, or were among its descendants at one of the reaper's regular looks.
"""

import os
import secrets
import select
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

import psutil

from zraft.system import IS_LINUX
from zraft.system.portable import HIDDEN_ERRORS

VARIABLE = "ZRAFT_RUN_ID"
GRACE_S = 10  # between SIGTERM and SIGKILL
OWN_GRACE_S = 1  # before SIGTERM, for a command that ends its children itself
LOOK_EVERY_S = 1  # where environments may be hidden


class Reaper(NamedTuple):
    """The variables that mark the processes to end, and the pipe to the process that ends them."""

    variables: dict[str, str]
    pipe: int

    def note_command(self, pid: int) -> None:
        """Name the command's own process."""
        self._note(b"command", pid)

    def note_pause(self, pid: int) -> None:
        """Name the process that is about to be paused; 0 once it has continued."""
        self._note(b"paused", pid)

    def _note(self, what: bytes, pid: int) -> None:
        with suppress(BrokenPipeError):
            os.write(self.pipe, b"%b %d\n" % (what, pid))


@contextmanager
def reaping() -> Iterator[Reaper]:
    """Yield a reaper. It ends the marked processes if this process dies within the block."""
    run_id, null = secrets.token_hex(8), subprocess.DEVNULL
    command = [sys.executable, "-P", "-m", __name__, run_id, str(os.getsid(0))]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=null, stderr=null, start_new_session=True
    ) as reaper:
        try:
            assert reaper.stdin is not None
            yield Reaper({VARIABLE: run_id}, reaper.stdin.fileno())
        finally:
            reaper.kill()


class _Family:
    """Finds the processes of one command."""

    def __init__(self, run_id: str, session: int) -> None:
        self._run_id = run_id
        self._session = session
        self._group: int | None = None  # if the command has one of its own, it has this id
        self._descendants: set[psutil.Process] = set()

    def follow(self, command: int) -> None:
        """Also find processes with a hidden environment from now on."""
        self._group = command
        with suppress(psutil.Error):
            self._descendants.add(psutil.Process(command))

    def look(self) -> None:
        """Note the current descendants, because an orphan no longer shows where it came from."""
        found: set[psutil.Process] = set()
        for process in sorted(self._descendants, key=lambda one: one.pid):
            with suppress(psutil.Error):
                if process not in found and process.is_running():
                    found |= {process, *process.children(recursive=True)}
        self._descendants = found

    def members(self) -> list[psutil.Process]:
        """Return the processes to end."""
        self.look()
        found = []
        for process in psutil.process_iter():
            with suppress(psutil.Error, OSError):  # it has ended
                if os.getsid(process.pid) == self._session and self._has(process):
                    found.append(process)
        return found

    def _has(self, process: psutil.Process) -> bool:
        with suppress(psutil.AccessDenied, *HIDDEN_ERRORS):
            if variables := process.environ():
                return variables.get(VARIABLE) == self._run_id
        return process in self._descendants or os.getpgid(process.pid) == self._group


def _outlive_zraft(family: _Family) -> int:
    """Read zraft's notes until it has died; return the process that it left paused, or 0."""
    paused = 0
    with os.fdopen(0, "rb", buffering=0) as notes:  # `select` would not see lines in a buffer
        while True:
            family.look()
            if not select.select([notes], [], [], None if IS_LINUX else LOOK_EVERY_S)[0]:
                continue
            match notes.readline().split():
                case []:
                    return paused
                case [b"paused", pid]:
                    paused = int(pid)
                case [b"command", pid] if not IS_LINUX:
                    family.follow(int(pid))


def _reap(family: _Family) -> None:
    if paused := _outlive_zraft(family):
        with suppress(psutil.Error):
            psutil.Process(paused).resume()
    psutil.wait_procs(family.members(), OWN_GRACE_S)
    left = family.members()
    for process in left:
        with suppress(psutil.Error):
            process.terminate()
            process.resume()
    psutil.wait_procs(left, GRACE_S)
    for process in family.members():
        with suppress(psutil.Error):
            process.kill()


if __name__ == "__main__":
    _reap(_Family(sys.argv[1], int(sys.argv[2])))
