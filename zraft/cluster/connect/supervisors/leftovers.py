"""Processes that still use a cluster's path or sockets, although their directory has left it.

No supervisor starts there while they run. If their directory was deleted, they are *left over*, and
`cluster down` ends them. Nothing else does, because a node's memory may hold the last copy. If it
was moved, or if there is any doubt, they get no signal.
"""

import contextlib
import os
import signal
from collections.abc import Sequence
from pathlib import Path

from zraft import clock
from zraft.advice import Text, suggest
from zraft.cluster.connect.supervisors.launch import wait_for_end
from zraft.cluster.connect.supervisors.record import recorded_sockets, supervisor_dir
from zraft.errors import EXIT_LOCKED, ConfigError, ControlError, SupervisorError
from zraft.system.directories import is_same_file
from zraft.system.locks import LOCK_FILE
from zraft.system.processes import open_pidfd, signal_pidfd
from zraft.topology.holders import (
    GATEWAY_PROGRAM,
    NODE_PROGRAM,
    SUPERVISOR_PROGRAM,
    Holder,
    find_holders,
    read_holder,
)
from zraft.topology.paths import check_cluster_name, socket_dir
from zraft.transport.control import refuses

LEAVING_MS = 2_000  # by then, a supervisor without nodes has noticed, and has exited
KILLED_MS = 10_000


def find_strays(link: Path, data: Path | None = None) -> list[Holder]:
    """Return such processes for STATE/<name> and its `--dir`, supervisors first."""
    directory = Path(os.path.realpath(data or link))
    holders = find_holders()
    kept = (one for one in holders if one.fate == "kept" and one.program != GATEWAY_PROGRAM)
    if any(is_same_file(one.cluster, directory) for one in kept):
        return []  # the cluster is in place; a node that has lost files is its supervisor's matter
    clusters = {one.cluster for one in holders if _uses(one, link, directory)}
    strays = [one for one in holders if one.cluster in clusters]
    return sorted(strays, key=lambda one: (one.program != SUPERVISOR_PROGRAM, one.name))


def find_predecessors(link: Path) -> list[Holder]:
    """Return a deleted cluster's processes, even if another cluster runs at its path by now."""
    directory = Path(os.path.realpath(link))
    found = [one for one in find_holders() if (one.cluster, one.fate) == (directory, "deleted")]
    return found if any(one.program == SUPERVISOR_PROGRAM for one in found) else []


def _uses(holder: Holder, link: Path, directory: Path) -> bool:
    if holder.fate != "kept" and (
        holder.cluster == directory or holder.argument == link.absolute()
    ):
        return True
    if holder.program == NODE_PROGRAM and holder.argument.parent == directory:
        return True
    sockets = _sockets_of(holder)
    return sockets is not None and sockets.name == socket_dir(directory, {}).name


def _sockets_of(holder: Holder) -> Path | None:
    if holder.program == SUPERVISOR_PROGRAM:
        return recorded_sockets(holder.lock)
    if holder.program == NODE_PROGRAM and holder.fate == "kept":
        return recorded_sockets(supervisor_dir(holder.cluster) / LOCK_FILE)
    return None


def check_vacant(link: Path, data: Path | None = None) -> None:
    """Refuse to start a cluster where such processes run: SupervisorError (exit 75)."""
    deadline_ms = clock.now_ms() + LEAVING_MS
    strays = [
        one
        for one in find_strays(link, data)
        if not wait_for_end(one.pid, max(0, deadline_ms - clock.now_ms()))
    ]
    if strays:
        raise strays_error(link, strays)


def strays_error(link: Path, strays: Sequence[Holder]) -> SupervisorError:
    """Return the error that names these processes, and says how to end them."""
    try_: Text
    pids = " ".join(str(one.pid) for one in strays)
    moved = next((one.cluster for one in strays if one.fate == "kept"), None)
    if moved is not None:
        how, try_ = f"was moved to {moved}", f"kill {pids}    stops them, and keeps their data"
        if is_same_file(moved.parent, link.parent):
            with contextlib.suppress(ControlError):
                try_ = suggest("cluster down --here", cluster=check_cluster_name(moved.name))
    elif all(one.fate == "deleted" for one in strays):
        how = "was deleted"
        try_ = suggest(
            "cluster down --here", cluster=link.name, note="ends them; what only they hold is lost"
        )
    else:
        how, try_ = "may have been deleted or replaced", f"kill -9 {pids}    if it was"
    return SupervisorError(
        f'the directory of cluster "{link.name}" {how}, but its processes still run',
        why=", ".join(f"{one.name} has pid {one.pid}" for one in strays),
        try_=try_,
        exit_code=EXIT_LOCKED,
    )


def end_leftovers(link: Path) -> list[Holder]:
    """Kill the processes that are left over, remove their sockets, and return them.

    A graceful stop could save nothing, and those of an older zraft would write at the path.

    Raises:
        SupervisorError: there is a doubt, so no signal was sent; or one has not ended (exit 75).
    """
    strays = find_strays(link)
    if not strays or any(one.fate == "kept" for one in strays):
        return []
    if any(one.fate == "doubtful" for one in strays):
        raise strays_error(link, strays)
    socket_dirs = {*filter(None, map(_sockets_of, strays))}
    with contextlib.suppress(ConfigError):  # if no supervisor is left to name it
        socket_dirs.add(socket_dir(link, os.environ))
    for one in strays:
        _kill(one)
        if not wait_for_end(one.pid, KILLED_MS):
            raise strays_error(link, [one])
    for directory in socket_dirs:
        _remove_dead_sockets(directory)
    if link.is_symlink() and not link.exists():
        link.unlink(missing_ok=True)
    return strays


def _kill(holder: Holder) -> None:
    with contextlib.suppress(ProcessLookupError):
        pidfd = open_pidfd(holder.pid)
        try:
            if read_holder(holder.pid) == holder:  # else the pid has been reused
                signal_pidfd(pidfd, signal.SIGKILL)
        finally:
            os.close(pidfd)


def _remove_dead_sockets(directory: Path) -> None:
    with contextlib.suppress(OSError):
        for path in directory.iterdir():
            if path.is_socket() and refuses(f"ipc://{path}"):
                path.unlink()
        directory.rmdir()
