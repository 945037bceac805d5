"""Gathers the facts about a cluster's health: from its nodes, supervisors and client ports.

All requests leave at once. They write no entry, and need no right that the caller's key lacks.
"""

import os
from collections.abc import Iterable, Sequence
from itertools import combinations
from pathlib import Path

from msgspec.structs import replace

from zraft import clock
from zraft.cluster.checks.gateways import TlsFacts
from zraft.cluster.connect.contexts import may_ask_supervisors
from zraft.cluster.connect.supervisors.record import find_supervisor, rows_without_supervisor
from zraft.cluster.connect.supervisors.remote import TABLE_MS, Host, other_hosts, silent_row
from zraft.cluster.health.problems.facts import Facts
from zraft.cluster.health.silence import NOT_ASKED, Silence
from zraft.protocol.node import ControlFailure, GetStatus, NodeReply, NodeStatus
from zraft.protocol.supervisor import GetTable, NodeRow, SupervisorReply, TableReply
from zraft.topology.addresses import EndpointKind, host_and_port, split_endpoint
from zraft.topology.paths import ClusterFile
from zraft.transport.control import ControlSockets, error_of
from zraft.transport.tcp import is_tcp, is_unresolved
lazy from zraft.cluster.connect.outdated import find_refusal

OWN_TABLE_MS = 2_000


class Survey:
    """One round of requests. Creating it sends them."""

    def __init__(
        self,
        sockets: ControlSockets,
        directory: Path,
        file: ClusterFile,
        own_rows: list[NodeRow] | None = None,
    ) -> None:
        """A supervisor gives its `own_rows`, and is not asked for them."""
        self._sockets = sockets
        self._directory = directory
        self._file = file
        self._own_rows = own_rows
        self._hosts = hosts_to_ask(directory, file)
        own = find_supervisor(directory) if own_rows is None else None
        self._supervisor_pid = None if own is None else own.pid
        self._statuses = sockets.send_to_nodes(self._endpoints("ctl").values(), GetStatus())
        self._tables = sockets.ask_supervisors({one.supervisor: GetTable() for one in self._hosts})
        self._own = sockets.ask_supervisors(
            {own.endpoint: GetTable()} if own and own.endpoint else {}
        )
        # A request would count as a client's, and could reach an armed crash point.
        sockets.try_connecting(self._endpoints("client").values())

    def probe_ports(self) -> None:
        """Find out which nodes take connections. `finish` does so only if it may wait."""
        self._statuses.probe()

    def close(self) -> None:
        """Give up the round."""
        self._statuses.close()

    def _endpoints(self, kind: EndpointKind) -> dict[str, str]:
        names = self._file.names
        if self._file.elsewhere:  # the same order on every host
            names = sorted(names, key=lambda name: (len(name), name))
        return {name: self._file.endpoint(name, kind) for name in names}

    def _addresses(self, kind: EndpointKind) -> dict[str, str]:
        endpoints = self._endpoints(kind).items()
        return {name: split_endpoint(one)[0].partition("://")[2] for name, one in endpoints}

    def finish(self, timeout_ms: int, cluster: str) -> Facts:
        """Wait this long for the nodes. With 0, wait for nothing, and take what has arrived.

        Raises:
            ControlError: this machine's key is not authorized (exit 2).
        """
        ends_ms = clock.now_ms() + (max(timeout_ms, TABLE_MS) if timeout_ms else 0)
        controls, ports = self._endpoints("ctl"), self._endpoints("client")
        answers = self._statuses.finish(timeout_ms)
        closed_ports = [
            name
            for name, port in ports.items()
            if isinstance(answers.get(controls[name]), NodeStatus)
            and not self._sockets.is_connected(port, ends_ms - clock.now_ms())
        ]
        # Over tcp, a node's own loop checks the key. With ipc, libzmq needs no help.
        alive = [
            name
            for name, port in ports.items()
            if is_tcp(port) and self._sockets.is_connected(port, 0)
        ]
        tables = self._tables.finish(ends_ms - clock.now_ms()) | self._own.finish(OWN_TABLE_MS)
        # Handshakes over tcp are dear. But client ports get a new one each round, as from a new
        # client, because a firewall may spare old connections.
        self._sockets.keep_only(filter(is_tcp, [*answers, *tables]))
        statuses = statuses_of({name: answers.get(one) for name, one in controls.items()})
        reported = rows_in([*tables.values(), TableReply(self._own_rows or [])])
        rows = all_rows(self._directory, self._file, self._hosts, reported)
        silences = {name: self._silence(controls[name]) for name in statuses if not statuses[name]}
        others = [one.name for one in self._file.elsewhere]
        is_alone = not any(statuses.get(name) or name in reported for name in others)
        refusal = None
        if timeout_ms and is_alone and any(silences.get(name) == "listens" for name in others):
            refusal = find_refusal(self._directory, min(timeout_ms // 2, TABLE_MS))
        lacks_sockets = not os.access(self._file.socket_dir, os.F_OK)
        return Facts(
            statuses=statuses,
            rows={name: self._with_tls(rows[name]) for name in statuses},
            cluster=cluster,
            mono_ns=clock.monotonic_ns(),
            wall_ms=clock.wall_time_ns() // 1_000_000,
            hosts=self._file.hosts,
            unsupervised=[one.name for one in self._file.members if one.name not in reported],
            supervisor_pid=self._supervisor_pid,
            closed_ports=closed_ports,
            accepting=alive,
            own=[one.name for one in self._file.members],
            silences=silences,
            refusal=refusal,
            lost_sockets=[
                one.name for one in self._file.members if lacks_sockets and rows[one.name].pid
            ],
            addresses={kind: self._addresses(kind) for kind in ("ctl", "client", "peer")},
            shared_addresses=_shared_addresses(self._file),
        )

    def _silence(self, endpoint: str) -> Silence:
        if is_unresolved(endpoint):
            return "unresolved"
        probe = self._statuses.probes.get(endpoint)
        if probe is not None and probe.outcome in {"greeted", "silent"}:
            return "listens"
        return "refuses" if probe is not None and probe.refused else "unreached"

    def _with_tls(self, row: NodeRow) -> NodeRow:
        """Read this host's TLS files, if its supervisor is gone."""
        if row.etcd is None or row.recent_crashes is not None or not self._file.member(row.name):
            return row
        return replace(row, etcd=TlsFacts().add_to(row.etcd, self._file))


def _shared_addresses(file: ClusterFile) -> list[str]:
    """Return a sentence about each pair of members with a port in common."""
    places = {member.name: file.address(member.name).at(file.numbers) for member in file.members}
    places |= {member.name: file.reach(member) for member in file.elsewhere}
    return [
        f"{one} and {other} are both at {host_and_port(place.host, place.first_port)}"
        for (one, place), (other, other_place) in combinations(sorted(places.items()), 2)
        if place.overlaps(other_place)
    ]


def statuses_of(answers: dict[str, NodeReply | None]) -> dict[str, NodeStatus | None]:
    """Return the statuses among the answers. If there are only refusals, raise the first."""
    refusals = [answer for answer in answers.values() if isinstance(answer, ControlFailure)]
    if refusals and not any(isinstance(answer, NodeStatus) for answer in answers.values()):
        raise error_of(refusals[0])
    return {name: one if isinstance(one, NodeStatus) else None for name, one in answers.items()}


def unresolved_members(file: ClusterFile) -> list[str]:
    """Return the members whose host names this machine cannot resolve."""
    return [one.name for one in file.elsewhere if is_unresolved(file.endpoint(one.name, "ctl"))]


def hosts_to_ask(directory: Path, file: ClusterFile) -> list[Host]:
    """Return the other hosts, if this machine's key may ask their supervisors."""
    return other_hosts(file) if may_ask_supervisors(directory, file) else []


def rows_in(replies: Iterable[SupervisorReply | None]) -> dict[str, NodeRow]:
    """Return the rows that supervisors have reported."""
    return {row.name: row for one in replies if isinstance(one, TableReply) for row in one.rows}


def all_rows(
    directory: Path, file: ClusterFile, asked: Sequence[Host], reported: dict[str, NodeRow]
) -> dict[str, NodeRow]:
    """Add a row for each node that no supervisor has reported."""
    missing: dict[str, NodeRow] = {}
    if not all(member.name in reported for member in file.members):
        missing = rows_without_supervisor(directory, file)
    for host in other_hosts(file):
        for name in host.nodes:
            row = silent_row(host, name)
            if host not in asked and not is_unresolved(host.supervisor):
                row = replace(row, message=NOT_ASKED, is_asked=False)
            missing[name] = row
    return {name: reported.get(name) or missing[name] for name in file.names} | reported
