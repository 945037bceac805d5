"""A node that is refused just after its start fails that start."""

from types import SimpleNamespace

from zraft.cluster.restart.catchup import CatchUpResult, with_late_failures
from zraft.protocol.supervisor import ActionResult, LastExit, NodeRow


def test_a_silent_node_is_awaited_until_its_supervisor_has_seen_the_exit():
    running = NodeRow(name="n2", state="running", desired="up")
    ended = NodeRow(name="n2", state="fatal", desired="up", last_exit=LastExit(pid=7, code=65))
    tables = iter([{"n2": running}, {"n2": running}, {"n2": ended}])
    cluster = SimpleNamespace(table=lambda: next(tables), statuses=lambda: {"n2": None})
    silent = CatchUpResult("n2", None, None, None, done=False)
    (result,) = with_late_failures(
        cluster, [ActionResult(name="n2", action="start", changed=True)], [silent]
    )
    assert result.failure.exit_code == 65
