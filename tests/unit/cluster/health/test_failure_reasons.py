"""What an operator is told about a node that does not serve, and about a disk without room."""

import pytest

from tests.support.advice import rendered
from zraft.cluster.doctor import environment
from zraft.cluster.health.failures import revival_advice, why_not_serving
from zraft.errors import ChangedResultError
from zraft.protocol.supervisor import LastExit, NodeRow


@pytest.mark.parametrize(
    ("expected", "why"),
    [(False, "n1: starting; its last process ended with SIGABRT"), (True, "n1: starting")],
)
def test_a_crash_without_stderr_is_named_by_its_signal(expected, why):
    """In a crash loop, the node is usually starting again when `cluster up` looks at it."""
    last = LastExit(pid=7, signal="SIGABRT", expected=expected)
    assert (
        why_not_serving(NodeRow(name="n1", desired="up", state="starting", last_exit=last)) == why
    )


def test_a_node_that_stopped_for_an_edit_is_not_told_to_start_again():
    last = LastExit(pid=7, code=78, reason=ChangedResultError.code)
    rows = {"n1": NodeRow(name="n1", desired="up", state="fatal", last_exit=last)}
    start, undo = (rendered(one, "shop") for one in revival_advice(["n1", "n2"], rows))
    assert start == "zraft -C shop node start n2"
    assert undo.startswith("undo the edit")
    assert "then: zraft -C shop cluster deploy; if the old code is lost" in undo


def test_doctor_says_what_to_do_about_a_full_disk(tmp_path, monkeypatch):
    monkeypatch.setattr(environment, "free_bytes", lambda path: 0)
    checks = environment.check_environment({"ZRAFT_HOME": str(tmp_path)})
    (state,) = [check for check in checks if check.name == "state"]
    assert (state.verdict, rendered(state.try_)[:15]) == ("error", "free some space")


def test_a_stopped_cluster_is_started_as_a_whole():
    rows = {name: NodeRow(name=name, desired="down", state="down") for name in ("n1", "n2")}
    assert [*map(rendered, revival_advice(rows, rows))] == ["zraft cluster up"]
    rows["n3"] = NodeRow(name="n3", desired="up", state="running", pid=7)
    assert [*map(rendered, revival_advice(["n1", "n2"], rows))] == ["zraft node start n1,n2"]
