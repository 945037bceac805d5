"""The commands on a concept's page cause the mechanism that it explains."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster.harness import live_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

CONCEPTS = Path(__file__).parents[3] / "docs/learn/concepts"


def follow(page, directory):
    """Type a page's commands into one shell, and return all that they print."""
    commands = re.findall(r"(?m)^    \$ (.*)", (CONCEPTS / page).read_text(encoding="utf-8"))
    script = "\n".join(f"! {one}" if one.startswith("python") else one for one in commands)
    with live_cluster(1) as live:
        path = f"{Path(sys.executable).parent}:{live.environ['PATH']}"
        environ = {**live.environ, "ZRAFT_CLUSTER": live.cluster.name, "PATH": path}
        done = subprocess.run(
            ["bash", "-ec", f"exec 2>&1\n{script}"],
            env=environ,
            cwd=directory,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stdout
    return done.stdout


def test_a_write_of_the_student_is_replaced(tmp_path):
    before, after = follow("log-repair.md", tmp_path).split("entries.truncated")
    assert "OutcomeUnknown" in before
    assert re.search(r"put color=red +uncommitted", before)
    assert "color=blue" in after
    assert "color=red" not in after


def test_a_follower_gets_a_snapshot(tmp_path):
    events = re.findall(r" snapshot\.(\w+) ", follow("snapshots.md", tmp_path))
    assert events == ["taken", "send_begun", "installed"]


def test_each_election_of_the_split_vote_ends(tmp_path):
    """How many terms it takes is up to the scheduler."""
    printed = follow("timeouts-and-split-votes.md", tmp_path)
    assert "election 150–150ms" in printed
    assert len(re.findall(r"killed .* leader in term", printed)) == 4
