"""The sentences about what was done to nodes."""

from types import SimpleNamespace

from zraft.cli.commands.node.lifecycle import action_lines
from zraft.cluster.members.actions import NodeAction
from zraft.protocol.supervisor import ActionResult


def test_a_node_that_had_exited_is_stopped_without_a_pid():
    goal = SimpleNamespace(described=lambda _: "", target="all", names=[], leader=None, term=0)
    results = [
        ActionResult(name="n1", action="stop", changed=True),
        ActionResult(name="n2", action="stop", changed=True, pid=42),
    ]
    lines = action_lines(NodeAction.on(goal, "stop"), goal, results)
    assert lines == ["stopped n1 (it had no process)", "stopped n2 (pid 42)"]
