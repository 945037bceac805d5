"""The liveness and readiness checks, for orchestrators and load balancers.

Liveness only checks that the supervisor's loop responds. A host without a leader, a quorum or free
disk space is alive: a restart would repair none of these, and would make some of them worse.
"""

from typing import NamedTuple

from zraft.cluster.health.conditions import backlog, closed_gateways, lacks_restored_state
from zraft.cluster.health.objects import long_entry_text
from zraft.cluster.health.quorum import is_in_contact
from zraft.cluster.health.stuck import stuck_ms, stuck_text
from zraft.protocol.node import NodeStatus
from zraft.protocol.supervisor import NodeRow
from zraft.web.poller import HostSample


class Health(NamedTuple):
    """The result of a check, and the JSON body of its response."""

    good: bool
    says: dict[str, str]


def live(supervisor_answers: bool) -> Health:
    """Return whether this host is alive."""
    says = "answers" if supervisor_answers else "does not answer"
    return Health(supervisor_answers, {"supervisor": says})


def ready(host: HostSample) -> Health:
    """Return whether every node that should run can serve, and there is one.

    Nodes that an operator stopped or paused do not count.
    """
    says = {
        name: node_trouble(status, host.leader)
        or ("is comparing its results" if name in host.unsettled else "")
        or _gateway_trouble(host.rows[name])
        or "ready"
        for name, status in host.statuses.items()
        if host.rows[name].desired == "up"
    }
    return Health(bool(says) and set(says.values()) == {"ready"}, says)


def node_trouble(status: NodeStatus | None, leader: NodeStatus | None = None) -> str:
    """Return why a node can't serve yet; empty if it can. Each reason is also a problem."""
    if status is None:
        return "does not answer"
    if text := long_entry_text(status):
        return text
    if status.leader is None:
        return "knows no leader"
    if not is_in_contact(status):
        return "hears no majority" if status.role == "leader" else "does not hear its leader"
    if elapsed_ms := stuck_ms(status, leader):
        return stuck_text(elapsed_ms)
    if lacks_restored_state(status):
        return "has a snapshot to load"
    return f"{behind} entries behind" if (behind := backlog(status)) else ""


def _gateway_trouble(row: NodeRow) -> str:
    return "" if row.etcd is None else closed_gateways([row])
