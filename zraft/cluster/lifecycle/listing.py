"""All clusters of one user, as `cluster list` shows them."""

import contextlib
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Literal

import msgspec

from zraft.cluster.connect.supervisors.ownership import find_owner
from zraft.cluster.connect.supervisors.record import find_supervisor
from zraft.cluster.connect.view import ClusterView
from zraft.cluster.health.conditions import leadership
from zraft.errors import ControlError, NotRunning, ZraftError
from zraft.protocol.results import Result
from zraft.topology.paths import (
    cluster_dir,
    missing_target,
    read_cluster,
    read_cluster_file,
    state_root,
)

ClusterState = Literal["running", "degraded", "stopped", "elsewhere", "broken"]


class ClusterSummary(msgspec.Struct, kw_only=True):
    """One line of `cluster list`. `up` counts running processes, by their locks."""

    name: str
    nodes: int = 0
    leader: str | None = None
    term: int | None = None
    up: int = 0
    state: ClusterState  # running: all · degraded: some · stopped: none · elsewhere: on other hosts
    directory: str = msgspec.field(name="dir")
    error: str = ""  # why it is broken

    @property
    def supervisor_pid(self) -> int | None:
        """The process of this host's supervisor, if one runs."""
        holder = find_supervisor(Path(self.directory))
        return None if holder is None else holder.pid

    def with_other_hosts(self, answering: Sequence[bool]) -> ClusterSummary:
        """Add the nodes of other hosts to those that run here, given which of them answer."""
        nodes, up = self.nodes + len(answering), self.up + sum(answering)
        state = "running" if up == nodes else "degraded"
        return msgspec.structs.replace(self, nodes=nodes, up=up, state=state)


class ClusterList(Result, tag="zraft.cluster.list/1"):
    """The result of `cluster list`."""

    clusters: list[ClusterSummary]


def survey_clusters(environ: Mapping[str, str]) -> ClusterList:
    """Return `list_clusters`, with the leaders and the other hosts' nodes of those that run."""
    clusters = list_clusters(environ)
    for position, one in enumerate(clusters):
        if not one.up:
            continue
        with contextlib.closing(ClusterView.open(one.name, environ)) as view:
            statuses = view.statuses(timeout_ms=500)
        if found := leadership(statuses):
            one.leader, one.term = found.leader, found.term
        answering = [statuses.get(node.name) is not None for node in view.file.elsewhere]
        clusters[position] = one.with_other_hosts(answering)
    return ClusterList(clusters)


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
        return ClusterSummary(name=name, directory=str(directory), state="broken", error=error.what)
    up = sum(find_owner(directory / node).kind == "ours" for node in cluster.names)
    state: ClusterState = "degraded" if up else "stopped"
    if up == len(cluster.members):
        state = "running" if up else "elsewhere"
    nodes = len(cluster.members or read_cluster(link).names)
    return ClusterSummary(name=name, directory=str(directory), nodes=nodes, up=up, state=state)
