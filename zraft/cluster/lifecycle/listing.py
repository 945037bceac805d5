"""All clusters of one user, as `cluster list` shows them. It only reads files."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Literal

import msgspec

from zraft.cluster.connect.supervisors.ownership import find_owner
from zraft.cluster.connect.supervisors.record import find_supervisor
from zraft.errors import ControlError, NotRunning, ZraftError
from zraft.topology.paths import (
    cluster_dir,
    missing_target,
    read_cluster,
    read_cluster_file,
    state_root,
)

ClusterState = Literal["running", "degraded", "stopped", "elsewhere", "broken"]


class ClusterSummary(msgspec.Struct, frozen=True, kw_only=True):
    """One line of `cluster list`. `up` counts running processes, by their locks.

    If the state is `broken`, `error` has the reason.
    """

    name: str
    directory: str
    nodes: int
    up: int
    state: ClusterState  # running: all · degraded: some · stopped: none · elsewhere: on other hosts
    supervisor_pid: int | None = None
    error: str = ""

    def with_other_hosts(self, answering: Sequence[bool]) -> ClusterSummary:
        """Add the nodes of other hosts to those that run here, given which of them answer."""
        nodes, up = self.nodes + len(answering), self.up + sum(answering)
        state = "running" if up == nodes else "degraded"
        return msgspec.structs.replace(self, nodes=nodes, up=up, state=state)


def list_clusters(environ: Mapping[str, str]) -> list[ClusterSummary]:
    """Return every cluster of this user, sorted by name. It only reads files."""
    root = state_root(environ)
    names = sorted(os.listdir(root)) if root.is_dir() else []
    found = []
    for name in names:
        with contextlib.suppress(NotRunning, ControlError):  # not a cluster, or being made
            found.append(_summary(name, environ))
    return found


def _summary(name: str, environ: Mapping[str, str]) -> ClusterSummary:
    link = cluster_dir(name, environ)
    directory = Path(os.path.realpath(link))
    try:
        if lost := missing_target(link):
            raise lost
        cluster = read_cluster_file(link)
    except NotRunning:
        raise
    except ZraftError as error:
        return ClusterSummary(
            name=name, directory=str(directory), nodes=0, up=0, state="broken", error=error.what
        )
    up = sum(find_owner(directory / node).kind == "ours" for node in cluster.names)
    holder = find_supervisor(directory)
    state: ClusterState = "degraded" if up else "stopped"
    if up == len(cluster.members):
        state = "running" if up else "elsewhere"
    return ClusterSummary(
        name=name,
        directory=str(directory),
        nodes=len(cluster.members or read_cluster(link).names),
        up=up,
        state=state,
        supervisor_pid=holder.pid if holder is not None else None,
    )
