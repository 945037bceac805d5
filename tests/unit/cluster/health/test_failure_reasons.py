"""What an operator is told about a node that does not serve, and about a disk without room."""

import pytest

from zraft.cluster.doctor import environment
from zraft.cluster.health.failures import why_not_serving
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


def test_doctor_says_what_to_do_about_a_full_disk(tmp_path, monkeypatch):
    monkeypatch.setattr(environment, "free_bytes", lambda path: 0)
    checks = environment.check_environment({"ZRAFT_HOME": str(tmp_path)})
    (state,) = [check for check in checks if check.name == "state"]
    assert (state.verdict, state.try_[:15]) == ("error", "free some space")
