"""The pytest plugin, in runs of pytest of their own: one cluster, and what a failure shows."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.cluster.harness import check_nothing_left
from tests.cluster.supervised import Home, home
from zraft.cluster.control import Cluster

pytest_plugins = ["pytester"]
ROOT = Path(__file__).parents[3]
pytestmark = [pytest.mark.cluster, pytest.mark.slow]

GOOD = """
import pytest, zraft
from examples.bank import Bank

lazy = zraft.Client(lazy=True, timeout=30)

def test_failover(zraft_cluster):
    assert len(zraft_cluster.nodes) == 1
    with pytest.raises(zraft.ControlError, match="prove nothing"):
        zraft_cluster.assert_linearizable()
    with pytest.raises(zraft.ControlError, match="did you mean election.won"):
        assert not zraft_cluster.events("election.wonn")
    assert zraft_cluster.events("election.won")
    client = zraft_cluster.client()
    client.kv.put("x", "1")
    client.kv.incr("x")
    zraft_cluster.restart("leader")
    assert client.kv.get("x") == lazy.kv.get("x") == b"2"
    assert [operation.op for operation in zraft_cluster.history()] == ["put", "incr", "get"]
    client.kv.put("digits", "7" * 5000)
    assert client.kv.get("digits") == b"7" * 5000
    zraft_cluster.assert_linearizable()
    with client.kv.txn() as txn:
        txn.then.put("a", "b")
    with pytest.raises(zraft.ZraftError, match="txn"):
        zraft_cluster.assert_linearizable()
    client.kv.put("x", "1", ttl=60)
    with pytest.raises(zraft.ZraftError, match="put with a ttl"):
        zraft_cluster.assert_linearizable()

@pytest.mark.zraft(node=2)
def test_typo(zraft_cluster):
    pass

@pytest.mark.zraft(Bank, nodes=2)
def test_bank(zraft_cluster):
    assert len(zraft_cluster.nodes) == 2
    assert zraft_cluster.client().query(b"") == b"0"
    with zraft.Client(timeout=30) as client:  # not the cluster of the first test
        assert client.query(b"") == lazy.query(b"") == b"0"
"""
BAD = """
import zraft

def test_stale(zraft_cluster):
    zraft_cluster.client().kv.put("x", "1")
    with zraft.Client(zraft_cluster.name) as other:
        other.kv.put("x", "2")
    zraft_cluster.client().kv.get("x")
    zraft_cluster.assert_linearizable()

def test_good(zraft_cluster):
    pass
"""
CLASSES = """
import os, pytest, zraft

class Notes(zraft.Database):
    schema = {1: "CREATE TABLE notes (n INT)"}

    @zraft.command
    def add(self, is_sound: bool) -> None:
        self.db.execute("INSERT INTO notes VALUES (?)", (is_sound or os.getpid(),))

pytestmark = pytest.mark.zraft(objects=[Notes])

def test_unsound(zraft_cluster):
    zraft_cluster.proxy(Notes, timeout=60).add(False)

def test_faults(zraft_cluster):
    notes = zraft_cluster.proxy(Notes, timeout=60)
    notes.add(True)
    zraft_cluster.kill("leader", power_cut=True)
    notes.add(True)
    zraft_cluster.restart("down")
    zraft_cluster.partition("leader")
    notes.add(True)
    zraft_cluster.pause("n1")

def test_start(caplog):
    with zraft.start(objects=[Notes]) as cluster:
        cluster.proxy(Notes, timeout=60).add(False)
        cluster.wait("converged", "up=3")
    assert "(the command Notes.add)" in caplog.text
"""
BESIDE_A_REAL_ONE = """
import os, pytest, zraft

class Pids(zraft.Replicated):
    last: int = 0

    @zraft.command
    def note(self) -> None:
        self.last = os.getpid()

@pytest.fixture(scope="module")
def client():
    with zraft.start(nodes=1) as real:
        os.environ["ZRAFT_CLUSTER"] = real.name
        with zraft.Client(timeout=60) as made:
            made.kv.put("order", "paid")
            yield made

@pytest.fixture
def early(client):
    with pytest.raises(zraft.NotRunning, match="request-zraft_cluster-first"):
        client.kv.delete("order")
    yield
    with pytest.raises(zraft.NotRunning):
        client.kv.delete("order")

@pytest.mark.zraft(objects=[Pids], nodes=2)
def test_with_the_fixture(early, zraft_cluster, client):
    client.kv.delete("order")
    client.proxy(Pids).note()

def test_without_it(client):
    assert client.kv.get("order") == b"paid"
"""
OVERRIDDEN = """
import os, pytest

@pytest.fixture(scope="session")
def zraft_cluster():
    os.environ["ZRAFT_CLUSTER"] = "shared"
    return "shared"

def test_own(zraft_cluster):
    assert os.environ["ZRAFT_CLUSTER"] == "shared"

def test_failure(zraft_cluster):
    assert False
"""
EXTENDED = """
import os, pytest

@pytest.fixture
def early():
    return os.environ["ZRAFT_CLUSTER"]

@pytest.fixture
def zraft_cluster(zraft_cluster):
    return zraft_cluster

def test_extended(early, zraft_cluster):
    assert early == "request-zraft_cluster-first"
"""
PLAIN = """
import sys

def test_nothing():
    heavy = {"zmq", "msgspec", "typer", "rich", "zraft.local"}
    assert not heavy & set(sys.modules)
"""


def run(pytester: pytest.Pytester, place: Home, text: str, *words: str) -> pytest.RunResult:
    """Run a file of tests, in a process of its own."""
    pytester.makepyfile(text)
    with pytest.MonkeyPatch.context() as patch:
        for name in ("ZRAFT_HOME", "XDG_RUNTIME_DIR"):
            patch.setenv(name, place.environ[name])
        patch.delenv("ZRAFT_CLUSTER", raising=False)
        patch.setenv("PYTHONPATH", str(ROOT))  # for examples/
        result = pytester.runpytest_subprocess("-p", "no:cacheprovider", *words, timeout=300)
    check_nothing_left(place.state, place.run)
    return result


@pytest.mark.thorough
def test_a_cluster_for_each_test_is_broken_judged_and_gone(pytester: pytest.Pytester) -> None:
    """Its size and state machine are the option's or the marker's."""
    with home() as place:
        result = run(pytester, place, GOOD, "--zraft-nodes=1", "-Werror::RuntimeWarning")
        result.assert_outcomes(passed=2, errors=1)
        result.stdout.fnmatch_lines(["*has no argument 'node': it takes machine, nodes, se*"])
        assert not any(place.state.iterdir())


@pytest.mark.thorough
def test_a_failure_shows_what_happened_and_keeps_the_data_if_told_to(
    pytester: pytest.Pytester,
) -> None:
    """The contradiction, the last events of all processes, and where everything is."""
    with home() as place:
        result = run(pytester, place, BAD, "--zraft-nodes=1", "--zraft-keep-on-fail")
        result.assert_outcomes(passed=1, failed=1)
        result.stdout.fnmatch_lines(
            [
                '*linearizable ✗  key "x": *',
                "*get → 2*← cannot be placed",
                "*cluster kv-*: its last 30 events*",
                "*n1 *LEAD*role.changed*candidate → leader*",
                "*cluster kv-*: kept*",
                "read its logs: *zraft -C kv-* logs tail",
            ]
        )
        (kept,) = place.state.iterdir()
        assert (kept / "n1" / "log.jsonl").exists()
        Cluster.open(kept.name, place.environ).down(purge=True)


@pytest.mark.thorough
@pytest.mark.parametrize("workers", ["0", "1"])
def test_a_test_whose_class_is_not_deterministic_fails(
    pytester: pytest.Pytester, workers: str
) -> None:
    with home() as place:
        result = run(pytester, place, CLASSES, "-Werror", "-n", workers)
    result.assert_outcomes(passed=3, errors=1)
    result.stdout.fnmatch_lines(["*ERROR at teardown of test_unsound*", "*differ*uuid4*"])


def test_no_fixture_of_a_test_reaches_the_real_cluster(pytester: pytest.Pytester) -> None:
    """Also a test that only its replicas fail keeps its data."""
    with home() as place:
        result = run(pytester, place, BESIDE_A_REAL_ONE, "--zraft-keep-on-fail")
        result.assert_outcomes(passed=2, errors=1)
        result.stdout.fnmatch_lines(["*not deterministic*", "read its logs: *"])
        (kept,) = place.state.iterdir()
        Cluster.open(kept.name, place.environ).down(purge=True)


@pytest.mark.thorough
def test_a_project_may_replace_or_extend_the_fixture(pytester: pytest.Pytester) -> None:
    """Only the plugin's own fixture keeps a test from other clusters."""
    with home() as place:
        run(pytester, place, OVERRIDDEN).assert_outcomes(passed=1, failed=1)
        run(pytester, place, EXTENDED, "--zraft-nodes=1").assert_outcomes(passed=1)


def test_runs_that_do_not_use_it_import_nothing_of_it(pytester: pytest.Pytester) -> None:
    """pytest loads the plugin in every project that has zraft installed."""
    with home() as place:
        run(pytester, place, PLAIN).assert_outcomes(passed=1)
