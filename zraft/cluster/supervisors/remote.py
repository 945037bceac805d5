"""The other hosts of a cluster: whom to ask about nodes elsewhere, and what silence means.

This host's nodes have a lock and a record to look at. What runs on another host only shows in
answers: those of the node, and those of the supervisor that keeps it. A supervisor elsewhere is
never started from here.

A request that acts is preceded by a greeting. So there are two kinds of silence: whoever did not
even return the greeting got no request, and nothing was done there. Whoever fell silent afterwards
may have done it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from zraft._version import __version__
from zraft.errors import EXIT_LOCKED, OutcomeUnknown, Unavailable
from zraft.protocol.node import ControlFailure
from zraft.protocol.supervisor import (
    SUPERVISOR_CONTROL_VERSION,
    ActReply,
    Hello,
    HelloReply,
    NodeRow,
    SupervisorReply,
    SupervisorRequest,
)
from zraft.topology.paths import ClusterFile
from zraft.transport.control import ControlSockets, Question
from zraft.transport.tcp import leads_nowhere

GREETING_MS = 1_000
TABLE_MS = 1_000

SILENT = Unavailable.code
"""The code of a failure that means: nothing was asked of this host, because it does not answer."""
UNKNOWN = OutcomeUnknown.code
"""The code of a failure that means: the host took the request and fell silent."""

NOWHERE = "no name server says where"


class Host(NamedTuple):
    """Another host with members of the cluster."""

    name: str  # its address, for people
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
    if leads_nowhere(host.supervisor):
        message = f"{NOWHERE} {host.name} is"
    return NodeRow(
        name=name,
        desired="up",  # as far as anybody here knows
        state="unknown",
        message=message,
    )


class Asked:
    """Requests to the supervisors of several hosts that are under way."""

    def __init__(
        self,
        question: Question[SupervisorReply],
        ahead_ns: Mapping[Host, int],
        failures: Mapping[Host, ControlFailure],
    ) -> None:
        """Use `ask_hosts`."""
        self._question = question
        self._ahead_ns = ahead_ns  # our clock is ahead of theirs
        self._failures = failures

    def finish(self, timeout_ms: int) -> dict[Host, SupervisorReply]:
        """Return what every host answered. Silence is a `ControlFailure`, too."""
        answers = self._question.finish(timeout_ms)
        found: dict[Host, SupervisorReply] = {**self._failures}
        for host, ahead_ns in self._ahead_ns.items():
            answer = answers.get(host.supervisor)
            found[host] = _fell_silent(host) if answer is None else _in_our_time(answer, ahead_ns)
        return found


def ask_hosts(sockets: ControlSockets, requests: Mapping[Host, SupervisorRequest]) -> Asked:
    """Ask supervisors elsewhere, all at once, and return before they answer.

    Whoever does not return a greeting within a second is asked nothing.
    """
    greeting = sockets.ask_supervisors({host.supervisor: Hello(__version__) for host in requests})
    greeted = greeting.finish(GREETING_MS)
    failures: dict[Host, ControlFailure] = {}
    ahead_ns: dict[Host, int] = {}
    for host in requests:
        reply = greeted.get(host.supervisor)
        failure = _not_greeted(host, reply)
        if failure is not None:
            failures[host] = failure
        elif isinstance(reply, HelloReply):
            ahead_ns[host] = greeting.heard_ns[host.supervisor] - reply.mono_ns
    question = sockets.ask_supervisors({host.supervisor: requests[host] for host in ahead_ns})
    return Asked(question, ahead_ns, failures)


def _in_our_time(reply: SupervisorReply, ahead_ns: int) -> SupervisorReply:
    """Translate the moments in an answer, which are those of another host's clock."""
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


def _not_greeted(host: Host, reply: SupervisorReply | None) -> ControlFailure | None:
    """Return why a host is asked nothing, None when it may be asked."""
    if isinstance(reply, ControlFailure):
        return reply
    if not isinstance(reply, HelloReply):
        return ControlFailure(
            SILENT,
            f"the supervisor of {host.name} does not answer; nothing was done there",
            why=f"{NOWHERE} it is"
            if leads_nowhere(host.supervisor)
            else "the host is down or cut off, or no supervisor runs on it",
            try_=[f"on {host.name}: zraft cluster up", "zraft cluster status"],
            exit_code=Unavailable.exit_code,
        )
    if reply.control_version != SUPERVISOR_CONTROL_VERSION:
        return ControlFailure(
            "supervisor",
            f"the supervisor of {host.name} is zraft {reply.version}; nothing was done there",
            why=f"this is zraft {__version__}, and the two do not understand each other",
            try_=["use the same version on all hosts"],
            exit_code=EXIT_LOCKED,
        )
    return None


def _fell_silent(host: Host) -> ControlFailure:
    return ControlFailure(
        UNKNOWN,
        f"the supervisor of {host.name} did not say whether it was done",
        why="it took the request and fell silent: it may be done, or done later",
        try_=["zraft cluster status", "then the same command again"],
        exit_code=OutcomeUnknown.exit_code,
    )
