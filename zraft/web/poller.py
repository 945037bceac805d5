"""Polling of this host's nodes and their supervisor.

They are polled separately, because a hung supervisor is no reason to send clients away from its
nodes. For the same reason, the desired state of the nodes is read from the supervisor's record.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from zraft.cluster.supervisors.record import rows_without_supervisor
from zraft.cluster.view import ASK_MS, ClusterView
from zraft.config import Timing
from zraft.errors import ZraftError
from zraft.protocol.node import GetStatus, NodeStatus
from zraft.protocol.supervisor import NodeRow
from zraft.topology.paths import ClusterFile, read_cluster_file
from zraft.web.recent import CachedCall


class HostSample(NamedTuple):
    """A sample of this host's nodes: their processes, and their statuses (None: no reply)."""

    cluster: str
    heartbeat_ms: int
    rows: dict[str, NodeRow]
    statuses: dict[str, NodeStatus | None]


class HostPoller:
    """The cached state of this host's nodes and supervisor, each polled at most once a second.

    `names`: this host's names. `supervisor`: whether the supervisor responds.
    """

    def __init__(self, link: Path, environ: Mapping[str, str]) -> None:
        """Poll the cluster whose directory is `link`; connections are opened on first use.

        Raises:
            NotRunning, ForeignDataError, StorageError: there is no such cluster, or its file is not
                readable.
        """
        cluster = read_cluster_file(link)
        nodes, supervisor = (ClusterView(link, cluster, environ) for _ in range(2))
        self.names = frozenset({"localhost", cluster.host} - {""})
        self.host = CachedCall(lambda: _ask_nodes(nodes))
        self.supervisor = CachedCall(lambda: supervisor.supervisor_table() is not None)


def _ask_nodes(view: ClusterView) -> HostSample:
    with contextlib.suppress(ZraftError):  # unreadable: keep the last version
        view.reload()
    names = [member.name for member in view.file.members]
    answers = view.ask_all(names, GetStatus(), timeout_ms=ASK_MS)
    return HostSample(
        view.file.name,
        _heartbeat_ms(view.file),
        rows_without_supervisor(view.directory, view.file),
        {name: reply if isinstance(reply, NodeStatus) else None for name, reply in answers.items()},
    )


def _heartbeat_ms(cluster: ClusterFile) -> int:
    timing = cluster.settings.get("timing", {})
    return int(str(timing.get("heartbeat_ms", Timing().heartbeat_ms)))
