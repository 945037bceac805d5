"""All nodes of a simulated world: which ones are up, and which one leads."""

from zraft.core.model import MemberId, Role
lazy from zraft.testing.sim.env.node import SimNode


class Nodes(dict[MemberId, "SimNode"]):
    """The nodes by member id, including spare ones, up or down."""

    def up(self) -> list[SimNode]:
        """Return those whose process exists, paused or not."""
        return [node for node in self.values() if node.server is not None]

    def leaders(self) -> list[SimNode]:
        """Return the running nodes that are in the leader role."""
        leader = Role.LEADER
        return [node for node in self.up() if node.raft.state.role is leader]

    def leader(self) -> SimNode | None:
        """Return the running leader of the highest term."""
        return max(self.leaders(), key=lambda node: node.raft.term, default=None)
