"""Polling of this host's nodes and their supervisor.

They are polled separately, because a hung supervisor is no reason to send clients away from its
nodes. For the same reason, the desired state of the nodes is read from the supervisor's record.
"""

import contextlib
import dataclasses
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from zraft import clock
from zraft.cluster.backup.last_backup import backup_age_ms
from zraft.cluster.connect.supervisors.record import rows_without_supervisor
from zraft.cluster.connect.view import ASK_MS, ClusterView, survey
from zraft.cluster.health.conditions import catch_up_index, settled_index
from zraft.cluster.health.problems.facts import Facts
from zraft.cluster.health.quorum import Statuses, is_in_contact
from zraft.config import Timing
from zraft.errors import ZraftError
from zraft.protocol.node import GetStatus, NodeStatus
from zraft.protocol.supervisor import NodeRow
from zraft.topology.paths import ClusterFile, read_cluster_file
from zraft.web.recent import CachedCall

LEADER_MS = 250  # a probe waits a second, and a silent leader must not fail it
SETTLE_MS = 50  # a few round trips, in which a busy node settles what it had been told of


class HostSample(NamedTuple):
    """A sample of this host's nodes: their processes, and their statuses (None: no reply)."""

    cluster: str
    heartbeat_ms: int
    rows: dict[str, NodeRow]
    statuses: dict[str, NodeStatus | None]
    leader: NodeStatus | None = None  # of these nodes, on any host
    backup_age_ms: int | None = None  # None: this host knows of no backup
    unsettled: frozenset[str] = frozenset()  # see `StartGoals`


class StartGoals:
    """Tells which nodes with a user's code have yet to settle what they missed while down.

    Such a node may still find that its code computes other results, and exit. A rollout that took
    it for ready would by then have stopped the next one.
    """

    def __init__(self) -> None:
        self._goals: dict[str, tuple[tuple[str, int], int]] = {}  # by name: its process, its goal

    def unsettled(self, statuses: Statuses) -> frozenset[str]:
        """Return the nodes that lack what was committed when they were first seen with a leader."""
        names = set()
        for name, status in statuses.items():
            if status is None or not status.build or not is_in_contact(status):
                continue
            process = status.member_id, status.incarnation
            if name not in self._goals or self._goals[name][0] != process:
                self._goals[name] = process, max(catch_up_index(status), status.told_commit)
            # A repaired node is a new member, and the quorum needs its vote before the next stops.
            if settled_index(status) < self._goals[name][1] or name in status.joining:
                names.add(name)
        return frozenset(names)


class HostPoller:
    """The cached state of this host's nodes and supervisor, each polled at most once a second.

    `names`: this host's names. `supervisor`: whether the supervisor responds. `facts`: those of
    the whole cluster, for which no probe waits.
    """

    def __init__(self, directory: Path, link: Path, environ: Mapping[str, str]) -> None:
        """Poll the cluster in `directory`, which `link` names; connections are opened on first use.

        Raises:
            NotRunning, ForeignDataError, StorageError: there is no such cluster, or its file is not
                readable.
        """
        cluster = read_cluster_file(directory)
        self._name = link.name
        self._environ = environ
        self._goals = StartGoals()
        self._nodes, self._all, supervisor = (
            ClusterView(directory, cluster, environ) for _ in range(3)
        )
        self.names = frozenset({"localhost", cluster.host} - {""})
        self.host = CachedCall(self._sample)
        self.facts = CachedCall(self._survey)
        self.supervisor = CachedCall(lambda: supervisor.supervisor_table() is not None)

    def _current(self, view: ClusterView) -> ClusterView:
        key = view.file.key
        with contextlib.suppress(ZraftError):  # unreadable: keep the last version
            view.reload()
        if view.file.key == key:
            return view
        view.close()  # a view keeps its key, which other hosts now refuse
        return ClusterView(view.link, view.file, self._environ)

    def _survey(self) -> Facts:
        self._all = self._current(self._all)
        return dataclasses.replace(survey(self._all), cluster=self._name)

    def _sample(self) -> HostSample:
        self._nodes = self._current(self._nodes)
        sample = _ask_nodes(self._nodes)
        if self._goals.unsettled(sample.statuses):  # the next probe may be ten seconds away
            clock.pause(SETTLE_MS)
            sample = _ask_nodes(self._nodes)
        return sample._replace(unsettled=self._goals.unsettled(sample.statuses))


def _ask_nodes(view: ClusterView) -> HostSample:
    names = [member.name for member in view.file.members]
    answers = view.ask_all(names, GetStatus(), timeout_ms=ASK_MS)
    statuses = {
        name: reply if isinstance(reply, NodeStatus) else None for name, reply in answers.items()
    }
    return HostSample(
        view.file.name,
        _heartbeat_ms(view.file),
        rows_without_supervisor(view.directory, view.file),
        statuses,
        leader=_ask_leader(view, statuses),
        backup_age_ms=backup_age_ms(view.directory),
    )


def _ask_leader(view: ClusterView, statuses: Statuses) -> NodeStatus | None:
    """Return the status of these nodes' leader: only it knows of uncommitted entries they lack."""
    led = [status for status in statuses.values() if status is not None and is_in_contact(status)]
    name = max(led, key=lambda status: status.term).leader if led else None
    if name is None or name not in view.file.names:
        return None
    if name in statuses:
        return statuses[name]
    reply = view.ask_all([name], GetStatus(), timeout_ms=LEADER_MS)[name]
    return reply if isinstance(reply, NodeStatus) else None


def _heartbeat_ms(cluster: ClusterFile) -> int:
    timing = cluster.settings.get("timing", {})
    return int(str(timing.get("heartbeat_ms", Timing().heartbeat_ms)))
