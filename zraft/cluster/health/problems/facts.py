"""The input of the checks, and their output."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import NamedTuple

from zraft.advice import Text
from zraft.cluster.health.conditions import leader_status
from zraft.cluster.health.quorum import Quorum, Statuses, assess_quorum
from zraft.cluster.health.silence import Silence, why_silent
from zraft.protocol.node import NodeStatus
from zraft.protocol.supervisor import NodeRow


class Finding(NamedTuple):
    """What a check has found. Without `nodes`, it is about the whole cluster."""

    code: str
    nodes: Sequence[str]
    text: str
    # These replace what follows from its nodes, and from its row of the table.
    subject: str = ""
    advice: Text = ""
    explains: str = ""
    stops: Sequence[str] | None = None  # the nodes that its advice stops


@dataclass(frozen=True, kw_only=True)
class Facts:
    """What one machine has learned of a cluster at one moment."""

    statuses: Statuses
    rows: Mapping[str, NodeRow]  # of the same nodes
    cluster: str  # its name
    wall_ms: int
    mono_ns: int
    hosts: Mapping[str, str] = field(default_factory=dict)  # empty if it stays on one machine
    unsupervised: Sequence[str] = ()  # this host's nodes, if its supervisor has not answered
    supervisor_pid: int | None = None  # of this host, if it has a process
    lost_sockets: Sequence[str] = ()  # this host's running nodes, if their directory is deleted
    accepting: Sequence[str] = ()  # the nodes whose loop has accepted a connection
    closed_ports: Sequence[str] = ()  # the nodes that answer, but not at their client port
    addresses: Mapping[str, Mapping[str, str]] = field(default_factory=dict)  # by port and node
    shared_addresses: Sequence[str] = ()
    own: Sequence[str] = ()  # this host's nodes
    silences: Mapping[str, Silence] = field(default_factory=dict)  # of the silent nodes
    refusal: tuple[str, Text] | None = None  # why other hosts refuse this machine, and advice

    @cached_property
    def answers(self) -> list[NodeStatus]:
        """The statuses of the nodes that have answered."""
        return [status for status in self.statuses.values() if status is not None]

    @cached_property
    def silent(self) -> list[str]:
        """The other nodes."""
        return [name for name, status in self.statuses.items() if status is None]

    @cached_property
    def leader(self) -> NodeStatus | None:
        """The leader that a majority follows."""
        return leader_status(self.statuses)

    @cached_property
    def newest(self) -> NodeStatus | None:
        """The status with the newest configuration."""
        return self.leader or max(self.answers, key=lambda one: one.config_index, default=None)

    @cached_property
    def quorum(self) -> Quorum:
        """Whether a majority of the voters can communicate."""
        return assess_quorum(self.statuses, self.leader)

    @cached_property
    def members(self) -> Statuses:
        """The statuses without those of nodes that have left, or have not been added yet."""
        return {name: one for name, one in self.statuses.items() if self.kind_of(name) != "none"}

    def kind_of(self, name: str) -> str | None:
        """Return what kind of member a node is; None if that is unknown."""
        newest = self.newest
        if newest is None or not newest.voters:
            return None
        if name in newest.voters:
            return "voter"
        if name in newest.joining:
            return "joining"
        if name in newest.learners:
            return "learner"
        return "leaving" if name in newest.outgoing else "none"

    def why_silent(self, name: str) -> str:
        """Return what is known of a node that does not answer."""
        silence = self.silences.get(name, "unreached")
        return why_silent(self.rows[name], self.statuses, self.wall_ms, silence)

    def address(self, name: str, port: str) -> str:
        """Return where this machine looks for a node's port: `ctl`, `client` or `peer`."""
        return self.addresses.get(port, {}).get(name, f"its {port} port")

    def on_host_of(self, name: str) -> list[str]:
        """Return all nodes on a node's host."""
        return [one for one in self.statuses if self.hosts.get(one) == self.hosts.get(name)]

    def by_host(self, applies: Callable[[NodeRow], object]) -> Iterator[tuple[list[str], NodeRow]]:
        """Yield each host's nodes to which something applies, and the row of the first one."""
        groups: dict[str | None, list[str]] = {}
        for name in sorted(self.statuses):
            if applies(self.rows[name]):
                groups.setdefault(self.hosts.get(name), []).append(name)
        return ((names, self.rows[names[0]]) for names in groups.values())
