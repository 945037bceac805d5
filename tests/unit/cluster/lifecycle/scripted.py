"""A cluster without processes, whose nodes do what a test tells them."""

import os

from msgspec.structs import replace

from tests.unit.cluster.health.test_conditions import view
from zraft.cluster.control import Cluster
from zraft.protocol.node import PeerStatus
from zraft.protocol.supervisor import ActionResult, LastExit, NodeRow
from zraft.topology.paths import ClusterFile, MemberRecord, state_root


class Scripted(Cluster):
    """The last node leads. `after_restart` has what happens to a node at each later look."""

    def __init__(self, count):
        names = [f"n{number}" for number in range(1, count + 1)]
        ids = {name: f"{number:016x}" for number, name in enumerate(names, 1)}
        members = [MemberRecord(name=name, member_id=ids[name]) for name in names]
        file = ClusterFile(1, "t", "0" * 16, "ipc", "/", 0, False, members, {})
        super().__init__(state_root(os.environ) / "t", file, {})
        peers = [PeerStatus(name, connected=True, member_id=ids[name]) for name in names[:-1]]
        self.nodes = {
            name: replace(view(name, names[-1], 2), voters=names, peers=peers, member_id=ids[name])
            for name in names
        }
        self.rows = {name: NodeRow(name=name, desired="up", state="running") for name in names}
        self.after_restart = {}
        self.restarted = []
        self._due = []

    def reload(self):
        return self.file

    def table(self):
        return {**self.rows}

    def statuses(self, *, timeout_ms=1_000):
        if self._due:
            self._due.pop(0)()
        running = {name for name, row in self.rows.items() if row.state == "running"}
        return {name: status if name in running else None for name, status in self.nodes.items()}

    def overview(self):
        return self.statuses(), self.table()

    def act(self, action, names, **_options):
        for name in names:
            self.restarted.append(name)
            self.rows[name] = NodeRow(name=name, desired="up", state="running")
            self._due += self.after_restart.get(name, [])
        return [ActionResult(name=name, action=action, changed=True) for name in names]

    def change(self, name, **fields):
        self.nodes[name] = replace(self.nodes[name], **fields)

    def exit(self, name, code=78, reason="", state="fatal"):
        last = LastExit(pid=7, code=code, reason=reason, stderr_tail="the reason")
        self.rows[name] = NodeRow(name=name, desired="up", state=state, last_exit=last)
