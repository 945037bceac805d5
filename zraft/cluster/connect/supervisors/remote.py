"""Requests to the supervisors of a cluster's other hosts.

Local nodes can be inspected through their locks and `state.json`. The state of a remote node is
known only from its replies and those of its supervisor. A remote supervisor is never started from
here.

Every request with side effects is preceded by a `Hello`, which separates two kinds of timeout. A
host that did not answer the `Hello` was sent no request, so nothing happened there. A host that
stopped answering afterwards may have executed it. Only the renewal of faults needs no `Hello`.
"""

from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from zraft._version import __version__
from zraft.advice import suggest
from zraft.cluster.connect.supervisors.launch import is_too_old
from zraft.cluster.health.silence import UNRESOLVED
from zraft.errors import EXIT_LOCKED, ConfigError, OutcomeUnknown, Unavailable
from zraft.protocol.node import ControlFailure
from zraft.protocol.supervisor import (
    SUPERVISOR_CONTROL_VERSION,
    Act,
    ActReply,
    FilesReply,
    Hello,
    HelloReply,
    NodeRow,
    ReadFiles,
    SupervisorReply,
    SupervisorRequest,
)
from zraft.topology.paths import ClusterFile
from zraft.transport.control import ControlSockets, PendingRequests, error_of
from zraft.transport.tcp import is_unresolved

GREETING_MS = 1_000
TABLE_MS = 1_000

SILENT = Unavailable.code
"""The failure code for a host that did not answer `Hello`, and so was sent no request."""
UNKNOWN = OutcomeUnknown.code
"""The failure code for a host that was sent the request and did not reply."""


class Host(NamedTuple):
    """Another host with members of the cluster."""

    name: str  # its address, for display
    supervisor: str  # the endpoint of its supervisor
    nodes: tuple[str, ...]


def other_hosts(cluster: ClusterFile) -> list[Host]:
    """Return the other hosts that are known, in the order of their members."""
    found: dict[str, Host] = {}
    for member in cluster.elsewhere:
        endpoint = cluster.reach(member).supervisor_endpoint(member.key)
        before = found.get(endpoint, Host(member.host, endpoint, ()))
        found[endpoint] = before._replace(nodes=(*before.nodes, member.name))
    return [*found.values()]


def host_of(cluster: ClusterFile, name: str) -> Host | None:
    """Return the other host that a node is on; None for a node of this host."""
    return next((host for host in other_hosts(cluster) if name in host.nodes), None)


def silent_row(host: Host, name: str) -> NodeRow:
    """Return the row of a node whose supervisor does not answer."""
    message = f"the supervisor of {host.name} does not answer"
    if is_unresolved(host.supervisor):
        message = f"{UNRESOLVED} {host.name}"
    return NodeRow(
        name=name,
        desired="up",  # an assumption: the record is on that host
        state="unknown",
        message=message,
    )


class HostRequests:
    """Requests in flight to the supervisors of several hosts."""

    def __init__(
        self,
        pending: PendingRequests[SupervisorReply],
        ahead_ns: Mapping[Host, int],
        failures: Mapping[Host, ControlFailure],
    ) -> None:
        """Use `ask_hosts`."""
        self._pending = pending
        self._ahead_ns = ahead_ns  # how far our clock is ahead of each host's
        self._failures = failures

    def finish(self, timeout_ms: int) -> dict[Host, SupervisorReply]:
        """Return every host's reply; a timeout becomes a `ControlFailure`."""
        answers = self._pending.finish(timeout_ms)
        found: dict[Host, SupervisorReply] = {**self._failures}
        for host, ahead_ns in self._ahead_ns.items():
            answer = answers.get(host.supervisor)
            found[host] = (
                _outcome_unknown(host) if answer is None else _in_our_time(answer, ahead_ns)
            )
        return found


def ask_hosts(sockets: ControlSockets, requests: Mapping[Host, SupervisorRequest]) -> HostRequests:
    """Send requests to remote supervisors concurrently, without waiting for the replies.

    A host that does not answer `Hello` within a second is sent no request.
    """
    greeting = sockets.ask_supervisors({host.supervisor: Hello(__version__) for host in requests})
    greeted = greeting.finish(GREETING_MS)
    failures: dict[Host, ControlFailure] = {}
    ahead_ns: dict[Host, int] = {}
    for host in requests:
        reply = greeted.get(host.supervisor)
        failure = _not_greeted(host, reply, requests[host])
        if failure is not None:
            failures[host] = failure
        elif isinstance(reply, HelloReply):
            ahead_ns[host] = greeting.received_ns[host.supervisor] - reply.mono_ns
    pending = sockets.ask_supervisors({host.supervisor: requests[host] for host in ahead_ns})
    return HostRequests(pending, ahead_ns, failures)


def _in_our_time(reply: SupervisorReply, ahead_ns: int) -> SupervisorReply:
    """Convert the timestamps in a reply from the remote host's clock to ours."""
    if not isinstance(reply, ActReply):
        return reply
    results = [
        msgspec.structs.replace(
            one,
            mono_ns=None if one.mono_ns is None else one.mono_ns + ahead_ns,
            ended_mono_ns=None if one.ended_mono_ns is None else one.ended_mono_ns + ahead_ns,
        )
        for one in reply.results
    ]
    return ActReply(results)


def _not_greeted(
    host: Host, reply: SupervisorReply | None, request: SupervisorRequest
) -> ControlFailure | None:
    """Return why a host cannot be sent the request, or None if it can."""
    if isinstance(reply, ControlFailure):
        return reply
    if not isinstance(reply, HelloReply):
        return ControlFailure(
            SILENT,
            f"the supervisor of {host.name} does not answer; nothing was done there",
            why=f"{UNRESOLVED} its name"
            if is_unresolved(host.supervisor)
            else "the host is down or cut off, or no supervisor runs on it",
            exit_code=Unavailable.exit_code,
        ).with_advice(suggest("cluster up", on=host.name), suggest("cluster status"))
    if reply.control_version != SUPERVISOR_CONTROL_VERSION:
        return ControlFailure(
            "supervisor",
            f"the supervisor of {host.name} is zraft {reply.version}; nothing was done there",
            why=f"this is zraft {__version__}, and their control protocols are incompatible",
            exit_code=EXIT_LOCKED,
        ).with_advice("use the same version on all hosts")
    if isinstance(request, Act) and request.action == "start" and is_too_old(reply.version):
        return ControlFailure(
            ConfigError.code,
            f"the supervisor of {host.name} is zraft {reply.version}; nothing was started there",
            why=f"its nodes could not run beside those of {__version__}",
            exit_code=ConfigError.exit_code,
        ).with_advice(f"on {host.name}, with {__version__}: " + suggest("cluster up"))
    return None


def _outcome_unknown(host: Host) -> ControlFailure:
    return ControlFailure(
        UNKNOWN,
        f"the supervisor of {host.name} did not report the outcome",
        why="it stopped answering after the request was sent; the request may still take effect",
        exit_code=OutcomeUnknown.exit_code,
    ).with_advice(suggest("cluster status"), "then the same command again")


class HostFiles:
    """A reader of one remote host's files, with at most one request in flight."""

    def __init__(self, sockets: ControlSockets, host: Host) -> None:
        self.name = host.name
        self.nodes = host.nodes
        self._sockets = sockets
        self._host = host
        self._pending: PendingRequests[SupervisorReply] | None = None

    def ask(self, request: ReadFiles, timeout_ms: int) -> FilesReply:
        """Send a request and wait for the reply. Raises Unavailable on timeout."""
        self.begin(request)
        reply = self.take(timeout_ms)
        if reply is None:
            raise Unavailable(
                f"the supervisor of {self.name} does not answer",
                why="the host is down or cut off, or no supervisor runs on it",
                try_=suggest("cluster status"),
            )
        return reply

    def begin(self, request: ReadFiles) -> None:
        """Send a request without waiting, abandoning any unanswered one."""
        self._pending = self._sockets.ask_supervisors({self._host.supervisor: request})

    def take(self, wait_ms: int) -> FilesReply | None:
        """Return the reply, or None if it does not arrive within `wait_ms`.

        Raises:
            ZraftError: the host refused, because this key may not read its files.
        """
        assert self._pending is not None, "nothing was asked"
        answers = self._pending.finish(wait_ms) if wait_ms else self._pending.look()
        answer = answers.get(self._host.supervisor)
        if isinstance(answer, ControlFailure):
            raise error_of(answer)
        return answer if isinstance(answer, FilesReply) else None
