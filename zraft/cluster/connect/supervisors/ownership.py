"""Identifying the process that owns a node's directory, from its lock and its start time.

A node holds an flock on `lock` for as long as it lives, even while paused; the kernel releases it
on exit. So the holder of the lock is the node, regardless of pid files. The process is ours if
`node.json` has the same pid, start time and boot id, or, before that file is written, if its
command line runs our node program on this directory. Any other process is foreign and is left
alone.
"""

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Literal, NamedTuple

import msgspec

from zraft.errors import ContradictedError
from zraft.protocol.node import PowerLoss
from zraft.protocol.supervisor import LastExit
from zraft.system import processes
from zraft.system.locks import LOCK_FILE, lock_holder
from zraft.topology.holders import NODE_PROGRAM, find_holders


class Owner(NamedTuple):
    """The holder of a directory's lock. Kind `none`: unlocked; `foreign`: not our node."""

    kind: Literal["none", "ours", "foreign"]
    pid: int = 0
    start_ticks: int = 0
    incarnation: int | None = None
    stopped: bool = False


NO_OWNER = Owner("none")


class NodeFile(msgspec.Struct, frozen=True):
    """The fields of `node.json` that identify the process that wrote it."""

    pid: int
    start_ticks: int
    boot_id: str
    incarnation: int | None = None


class ExitFile(msgspec.Struct, frozen=True):
    """The fields that we use of `exit.json`, which a node writes on a controlled exit."""

    pid: int = 0
    code: int | None = None
    reason: str = ""
    power_loss: PowerLoss | None = None
    may_restart: bool = False
    lost: str = ""


class ProgressFile(msgspec.Struct, frozen=True):
    """`progress.json`, which a node keeps while it loads its data."""

    pid: int
    text: str
    steps: int


SLOW_IMPORT_MS = 2_000
"""A node takes its lock after its imports. If those take this long, it is worth a report."""


class LoadState(NamedTuple):
    """What a node is loading, if anything. `mark` grows while it reads or computes."""

    text: str = ""
    mark: int = 0
    steps: int = 0  # it grows only while the node reads or writes


def read_load_state(directory: Path, pid: int | None) -> LoadState:
    """Return how far the process `pid` is with loading a member's data."""
    found = read_json(directory / "progress.json", ProgressFile)
    if found is None or found.pid != pid:
        return LoadState()
    return LoadState(found.text, found.steps + processes.cpu_ticks(found.pid), found.steps)


def read_start_state(directory: Path, pid: int, age_ms: int) -> LoadState:
    """Do the same for a process that starts, and so works before it can report anything."""
    loading = read_load_state(directory, pid)
    if loading.text:
        return loading
    if age_ms < SLOW_IMPORT_MS or lock_holder(directory / LOCK_FILE) == pid:
        return LoadState(mark=processes.cpu_ticks(pid))
    return LoadState("importing its modules", processes.total_cpu_ticks(pid))


def find_owner(directory: Path, *, program: str = NODE_PROGRAM) -> Owner:
    """Return the holder of a member directory's lock, without taking the lock."""
    pid = lock_holder(directory / LOCK_FILE)
    if pid is None:
        return NO_OWNER
    stat = processes.read_stat(pid)
    if stat is None or stat.ended:  # it exited just now, releasing its locks
        return NO_OWNER
    node = read_json(directory / "node.json", NodeFile)
    if (
        node is not None
        and (node.pid, node.start_ticks) == (pid, stat.start_ticks)
        and node.boot_id == processes.boot_id()
    ):
        return Owner("ours", pid, stat.start_ticks, node.incarnation, stat.stopped)
    if runs_node(processes.read_command(pid), directory, program):
        return Owner("ours", pid, stat.start_ticks, None, stat.stopped)
    return Owner("foreign", pid, stat.start_ticks, None, stat.stopped)


def find_starting(directories: Iterable[Path], *, program: str = NODE_PROGRAM) -> dict[Path, Owner]:
    """Return processes of ours that were started for a directory and do not hold its lock yet.

    A supervisor that is killed right after spawning a node leaves such a process: for a few hundred
    milliseconds only its command line identifies it.
    """
    wanted = {str(directory): directory for directory in directories}
    found: dict[Path, Owner] = {}
    for pid in processes.all_pids() if wanted else ():
        command = processes.read_command(pid)
        directory = wanted.get(_node_directory(command, program))
        stat = processes.read_stat(pid) if directory is not None else None
        if directory is not None and stat is not None and not stat.ended:
            found[directory] = Owner("ours", pid, stat.start_ticks, None, stat.stopped)
    return found


def find_orphans(cluster_directory: Path) -> list[int]:
    """Return the supervisors and nodes that have outlived a cluster's files. It needs Linux."""
    directory = cluster_directory.resolve()
    return [one.pid for one in find_holders() if one.cluster == directory and one.fate != "kept"]


def runs_node(command: list[str], directory: Path, program: str) -> bool:
    """Return whether a command line is our node program on this directory."""
    return _node_directory(command, program) == str(directory)


def _node_directory(command: list[str], program: str) -> str:
    if program not in command or "--dir" not in command[:-1]:
        return ""
    return command[command.index("--dir") + 1]


def read_exit(directory: Path, pid: int) -> ExitFile | None:
    """Return the `exit.json` of process `pid`; None if it crashed without writing one."""
    exit_file = read_json(directory / "exit.json", ExitFile)
    return exit_file if exit_file is not None and exit_file.pid == pid else None


def last_exit_noted(directory: Path) -> LastExit | None:
    """Return the exit recorded in `exit.json`, which the node's next start removes."""
    found = read_json(directory / "exit.json", ExitFile)
    if found is None:
        return None
    return LastExit(
        pid=found.pid,
        code=found.code,
        reason=found.reason,
        power_loss=found.power_loss,
        may_restart=found.may_restart,
    )


def was_contradicted(directory: Path) -> bool:
    """Return whether the node last exited because its leader lacked committed writes."""
    last = last_exit_noted(directory)
    return last is not None and last.reason == ContradictedError.code


def forget_exit(directory: Path) -> None:
    """Delete `exit.json` before a start, or it would pass for the cause if that start fails."""
    if not was_contradicted(directory):  # that holds until the node serves again
        with suppress(OSError):  # the node reports what is wrong with its directory
            (directory / "exit.json").unlink()


def last_exit_of(directory: Path, pid: int) -> LastExit:
    """Return how a process exited that is not our child, and so cannot be waited for."""
    noted = last_exit_noted(directory)
    return noted if noted is not None and noted.pid == pid else LastExit(pid=pid)


def read_json[T](path: Path, shape: type[T]) -> T | None:
    """Return what a process has noted in a file; None if that is missing or damaged."""
    try:
        return msgspec.json.decode(path.read_bytes(), type=shape)
    except OSError, msgspec.MsgspecError, UnicodeDecodeError:
        return None  # fall back on the lock and the command line
