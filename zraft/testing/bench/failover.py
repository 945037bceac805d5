"""One round of `zraft bench failover`."""

from zraft.advice import suggest
from zraft.cluster.control import Cluster
from zraft.cluster.members.failover import WriteProbe
from zraft.cluster.restart.catchup import wait_all_caught_up
from zraft.errors import ControlError, Unavailable
from zraft.protocol.supervisor import Action, ActionResult
from zraft.transport.control import error_of


def time_failover(cluster: Cluster, timeout_ms: int) -> int:
    """Kill the leader and start it again; return for how many nanoseconds writes had to wait."""

    names = cluster.file.names
    leader = wait_all_caught_up(cluster, timeout_ms)
    if len(leader.voters) < 3:
        raise ControlError(
            f'cluster "{cluster.name}" cannot replace its leader',
            why=f"that takes three voters, and it has {len(leader.voters)}",
            try_=suggest("node add"),
        )
    with WriteProbe(cluster, [name for name in names if name != leader.name]) as probe:
        try:
            killed_ns = _act(cluster, "kill", leader.name).mono_ns
            accepted = probe.first_accepted(timeout_ms)
        finally:
            _act(cluster, "start", leader.name)
    if killed_ns is None or accepted is None:
        raise Unavailable(
            f"the failover from {leader.name} could not be measured",
            why="it was down already" if killed_ns is None else "no node accepted a write in time",
            try_=suggest("cluster status"),
        )
    return max(0, accepted.mono_ns - killed_ns)


def _act(cluster: Cluster, action: Action, name: str) -> ActionResult:

    (result,) = cluster.act(action, [name])
    if result.failure is not None:
        raise error_of(result.failure)
    return result
