"""`zraft trace` and `--explain` on real processes that write no traces of their own."""

import json
from collections.abc import Iterator

import pytest

from tests.cluster.cli.test_cli import InProcessShell, Shell
from tests.cluster.harness import live_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.fixture(scope="module")
def silent() -> Iterator[Shell]:
    """Run commands on three nodes with `logging.trace = "off"`."""
    with live_cluster(3, settings={"logging": {"trace": "off"}}) as live:
        live.converged()
        yield InProcessShell(live)


def test_an_explained_write_can_be_traced_later(silent: Shell) -> None:
    """Its nodes log for a moment what they do; afterwards, anybody can look at it again."""
    error = silent.error("trace", "1f-3", expect=4)
    assert "logging.trace" in error["why"]

    answer = silent.json("kv", "put", "color", "red", "--at", "follower", "--explain")
    steps = answer["steps"]
    told = {(step["step"], step["node"], *step.get("peers", [])) for step in steps}
    leader, via = answer["served_by"], answer["via"]
    assert told >= {
        ("forwarded", via, leader),
        ("proposed", leader),
        ("stored", leader),
        ("committed", leader),
        ("answered", leader, via),
        ("answered", via),
    }
    assert {step["index"] for step in steps if "index" in step} == {answer["index"]}

    lines = silent.run("logs", "tail", "-e", "request.taken", "--json").stdout.splitlines()
    ids = [line["request"] for line in map(json.loads, lines) if line["index"] == answer["index"]]
    again = Shell(silent.live).run("trace", *ids, "--json").stdout.splitlines()
    assert [json.loads(line) for line in again][: len(steps)] == steps
    assert b"answers the client" in silent.run("trace", *ids).stdout


@pytest.mark.thorough
def test_a_failed_write_shows_how_far_it_came(silent: Shell) -> None:
    """The path stands before the error. Nothing else about the command is different."""
    old = silent.json("cluster", "status")["leader"]
    silent.run("fault", "isolate", old)
    silent.run("cluster", "wait", "--for", f"leader!={old}")
    write = ("kv", "put", "color", "red", "--at", old, "--explain", "--timeout", "2s")
    failed = Shell(silent.live).run(*write, expect=None)
    silent.run("fault", "heal", "--all")
    assert failed.returncode in {6, 7}  # 7: it had not noticed yet that it does not lead any more
    path, _, error = failed.stderr.partition(b"error[")
    assert f" {old}  gets the request, and ".encode() in path
    assert b"answers the client: it " in path
    assert error
