"""The supervisors, nodes and gateways on this machine, and what has become of their directories.

Each has its lock file open, and since 0.11.0 its directory too. /proc shows where those are now,
or where they were when they were deleted. Without /proc, nothing is found.
"""

import os
from pathlib import Path
from typing import Literal, NamedTuple

from zraft.system import IS_LINUX, procfs
from zraft.system.directories import is_same_file
from zraft.system.locks import LOCK_FILE

NODE_PROGRAM = "zraft.node"
SUPERVISOR_PROGRAM = "zraft_supervisor"
GATEWAY_PROGRAM = "zraft.etcd"
_PROGRAMS = frozenset({NODE_PROGRAM, SUPERVISOR_PROGRAM, GATEWAY_PROGRAM})

Fate = Literal["kept", "deleted", "doubtful"]
"""What has become of a process's directory. One that was moved is kept."""


class Holder(NamedTuple):
    """A process that holds a lock in a cluster's directory."""

    pid: int
    program: str
    name: str  # of its own directory: n1, supervisor or etcd-n1
    argument: Path  # its `--dir`
    cluster: Path  # where the cluster's directory is now, or was last
    lock: Path  # leads to its lock file, even to a deleted one
    fate: Fate


def find_holders() -> list[Holder]:
    """Return all holders whose directories are, or were, visible to this process."""
    return [*filter(None, map(read_holder, procfs.all_pids()))] if IS_LINUX else []


def read_holder(pid: int) -> Holder | None:
    """Return what a process holds; None if it is no holder, or its files are hidden from us."""
    command = procfs.read_command(pid) if IS_LINUX else []
    program, argument = _value(command, "-m"), Path(_value(command, "--dir"))
    if program not in _PROGRAMS:
        return None
    name = "supervisor" if program == SUPERVISOR_PROGRAM else argument.name
    locks = (one for one in procfs.open_files(pid) if one.path.parts[-2:] == (name, LOCK_FILE))
    lock = next(locks, None)
    if lock is None:
        return None
    own = lock.path.parent
    cluster = own.parent.parent if program == GATEWAY_PROGRAM else own.parent
    if not _is_visible(pid, lock):
        return None
    if program == NODE_PROGRAM and is_same_file(own, argument) and argument.is_symlink():
        cluster = argument.parent  # only the node's directory is elsewhere, as on its own disk
    fate = _fate(pid, own, cluster) if lock.is_deleted else "kept"
    return Holder(pid, program, name, argument, cluster, lock.link, fate)


def _value(command: list[str], flag: str) -> str:
    return command[command.index(flag) + 1] if flag in command[:-1] else ""


def _is_visible(pid: int, lock: procfs.OpenFile) -> bool:
    """Return whether a path means the same to us. Containers use equal paths for other files."""
    if not lock.is_deleted:
        return is_same_file(lock.link, lock.path)
    nearest = next(path for path in lock.path.parents if os.path.lexists(path))
    return is_same_file(nearest, Path(f"/proc/{pid}/root{nearest}"))


def _fate(pid: int, own: Path, cluster: Path) -> Fate:
    """Judge a process whose lock file was deleted, which alone proves nothing."""
    is_deleted = any(one.is_deleted and one.path == own for one in procfs.open_files(pid))
    # A log file that reappears during `rm -r` keeps the directory, but none of the cluster.
    is_emptied = not any([*cluster.glob("cluster.toml"), *cluster.glob("*/member.json")])
    if is_deleted or is_emptied:
        return "deleted" if procfs.shares_user_and_mounts(pid) else "doubtful"
    return "doubtful" if os.path.lexists(own / LOCK_FILE) else "kept"
