"""Tries the due migrations on a copy of the leader's state, before any node runs them.

After a migration has failed in the cluster, the new methods write to the old tables, and the
corrected script converts those rows again. A trial fails instead, and changes nothing.

It imports the user's code, and so runs in a child process: `zraft.cluster.backup.trial_process`.
"""

import os
import shutil
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path

from zraft.cluster.code.child import Child, Job
from zraft.cluster.connect.view import ClusterView
from zraft.errors import StorageError, Unavailable
from zraft.inputs.units import format_ms, rounded_size
from zraft.protocol.node import ControlFailure, NodeStatus
from zraft.protocol.supervisor import ReadFiles
from zraft.storage.scratch import Scratch
from zraft.storage.state_directories import STATE_DIRECTORY
from zraft.system.disk_space import used_bytes
from zraft.transport.control import error_of
from zraft.transport.deadlines import IdleTimeout

PROGRAM = "zraft.cluster.backup.trial_process"
COPIES = 3  # two snapshots and a backup; later the tables, and a journal of twice their size
ASK_MS = 5_000
_ELSEWHERE = "set TMPDIR to a writable directory with more room"


class TrialJob(Job, kw_only=True):
    """The arguments of the child process."""

    link: bytes  # STATE/<name>
    node: str
    index: int  # the copy has this entry
    shape: int  # of the classes that are to be deployed


def try_migrations(
    cluster: ClusterView,
    environ: Mapping[str, str],
    leader: NodeStatus,
    shape: int,
    timeout_ms: int,
) -> list[str]:
    """Return a sentence for each migration that fails. An `IdleTimeout` sets no limit.

    Raises:
        ZraftError: the trial could not run, or not to its end.
    """
    link = os.fsencode(cluster.link.absolute())
    job = TrialJob(link=link, node=leader.name, index=leader.applied, shape=shape)
    try:
        with Scratch.within() as scratch:
            _check_room(cluster, leader, scratch)
            with closing(Child(PROGRAM, job, {**environ, "TMPDIR": str(scratch)})) as child:
                child.wait(None if isinstance(timeout_ms, IdleTimeout) else timeout_ms)
                return _failures(child, timeout_ms)
    except OSError as error:
        raise StorageError("a copy cannot be made", why=str(error), try_=_ELSEWHERE) from error


def _failures(child: Child, timeout_ms: int) -> list[str]:
    reply: list[str] | ControlFailure | None = child.reply(list[str])
    if isinstance(reply, ControlFailure):
        raise error_of(reply)
    if reply is not None:
        return reply
    if child.process.returncode is None:
        what = f"the trial takes more than {format_ms(timeout_ms)}"
        raise Unavailable(what, try_="the same command with a longer --timeout")
    raise Unavailable(
        f"the trial's process has ended with code {child.process.returncode}",
        why=child.output_tail(),
        try_="give this command as much memory as a node has",
    )


def _check_room(cluster: ClusterView, leader: NodeStatus, scratch: Path) -> None:
    """Refuse to take over half of a disk's free space: a node that finds it full stops."""
    size_bytes = max(leader.snapshot_bytes, leader.store_bytes + _files_bytes(cluster, leader))
    here_bytes = (COPIES + 1) * size_bytes  # the leader's snapshot may be on this disk too
    leaders_bytes = cluster.table()[leader.name].disk_free_bytes
    for place, needed_bytes, free_bytes, advice in (
        (scratch.parent, here_bytes, shutil.disk_usage(scratch).free, _ELSEWHERE),
        (f"the disk of {leader.name}", size_bytes, leaders_bytes, "make room there"),
    ):
        if free_bytes is not None and 2 * needed_bytes > free_bytes:
            raise StorageError(
                f"a copy would take over half of the free space of {place}",
                why=f"it needs {rounded_size(needed_bytes)} of {rounded_size(free_bytes)}",
                try_=advice,
            )


def _files_bytes(cluster: ClusterView, leader: NodeStatus) -> int:
    folders = [f"{leader.name}/{STATE_DIRECTORY}/{name}" for name in leader.objects or ["machine"]]
    for host in cluster.files_elsewhere():
        if leader.name in host.nodes:
            return sum(file.size for file in host.ask(ReadFiles(below=folders), ASK_MS).files)
    return sum(used_bytes(cluster.directory / folder) for folder in folders)
