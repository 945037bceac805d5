"""Trying the installed classes on every host, before a node is stopped for them."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from zraft.cluster.access.view import ClusterView
from zraft.cluster.lifecycle.class_check import has_users_code
from zraft.cluster.supervisors.remote import Host, other_hosts
from zraft.errors import ConfigError, ZraftError
from zraft.protocol.node import ControlFailure
from zraft.protocol.supervisor import CheckClasses, SupervisorReply, SupervisorRequest
from zraft.transport.control import error_of

MARGIN_MS = 5_000  # for a supervisor to report that its child took too long

AskHosts = Callable[
    [Mapping[Host | None, SupervisorRequest], int], dict[Host | None, SupervisorReply]
]
"""Sends requests to supervisors, with a timeout. None is this host."""


def check_hosts(
    cluster: ClusterView, ask: AskHosts, request: CheckClasses
) -> dict[Host | None, SupervisorReply]:
    """Have each host with nodes load the classes; return the replies.

    Raises:
        ConfigError: no node could start with what is installed on one of the hosts (exit 78).
    """
    hosts: list[Host | None] = [None] if cluster.file.members else []
    hosts += other_hosts(cluster.file)
    try:
        replies = ask(dict.fromkeys(hosts, request), request.timeout_ms + MARGIN_MS)
    except ZraftError as error:  # of this host, if there is no other
        error.what += "; nothing was changed"
        raise
    for host, reply in replies.items():
        if isinstance(reply, ControlFailure) and reply.exit_code == ConfigError.exit_code:
            raise refusal_of(host, reply)
    return replies


def check_restart(cluster: ClusterView, ask: AskHosts) -> None:
    """Refuse a restart from which nodes would not come back. Raises as `check_hosts`.

    A host that is silent, or runs an older zraft, is not checked.
    """
    if has_users_code(cluster.file) or not cluster.file.members:  # a client's file does not tell
        check_hosts(cluster, ask, CheckClasses())


def refusal_of(host: Host | None, failure: ControlFailure) -> ZraftError:
    """Return a host's failure as an error that names the host."""
    error = error_of(failure)
    error.what = f"on {host_name(host)}, {error.what}; nothing was changed"
    return error


def host_name(host: Host | None) -> str:
    """Return a host's name for messages."""
    return "this host" if host is None else host.name
