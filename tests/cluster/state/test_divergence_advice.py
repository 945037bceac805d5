"""What status says after a command has differed between the nodes, and the ways out."""

import contextlib

import pytest

import zraft
from tests.cluster.following import follow, wait_for_problem
from tests.cluster.harness import wait_until
from tests.cluster.supervised import NAME, home
from tests.support.advice import commands_in
from tests.support.shops import ShopProject, source
from zraft.local import _find_difference

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

IN_MEMORY = """\
import os, zraft
class Shop(zraft.Replicated):
    sales: list[int]
    @zraft.command
    def sell(self) -> int:
        self.sales.append({fee})
        return self.sales[-1]
    @zraft.query
    def fees(self) -> list[int]:
        return list(self.sales)
"""
WITHOUT_DIGEST = """\
import zraft
class Shop(zraft.StateMachine):
    def apply(self, ctx, command):
        return command
    query = apply
    def snapshot(self):
        return [b"nothing"]
    def restore(self, chunks):
        pass
"""


@pytest.fixture
def project():
    with home() as place:
        yield ShopProject(place)


def differ(project, code, *, nodes=3):
    """Sell once, for another fee on each node. Return the sale's fee."""
    project.write("shop.py", code)
    project.run(f"cluster up -n {nodes} --object shop:Shop")
    fee = project.call("sell")
    with contextlib.closing(zraft.Cluster.open(NAME, project.environ)) as cluster:
        problem = wait_for_problem(cluster, "results-differ")
    assert "(the command Shop.sell)" in problem.text
    assert [command for _, command in commands_in(problem.advice)] == [f"-C {NAME} cluster deploy"]
    return fee


def check_all_agree(project, fee, *, nodes=3):
    project.call("sell")
    assert project.call("fees") == [fee, 1]
    project.run(f"cluster wait --for up={nodes} --for converged")
    status = project.run("cluster status")
    assert f"equal on {' '.join(f'n{number + 1}' for number in range(nodes))}" in status
    assert f"quorum {nodes}/{nodes}" in status
    assert "results-differ" not in status


@pytest.mark.parametrize(
    "lines",
    [
        ["cluster deploy"],
        ["cluster deploy --prepare", "cluster restart", "cluster deploy --finish"],
    ],
    ids=["deploy", "platform"],
)
@pytest.mark.parametrize(
    ("faulty", "corrected"),
    [
        (source("import os", "os.getpid()"), source()),
        (IN_MEMORY.format(fee="os.getpid()"), IN_MEMORY.format(fee=1)),
    ],
    ids=["database", "memory"],
)
def test_a_deploy_keeps_the_result_of_a_command_that_differs_on_all_nodes(
    project, faulty, corrected, lines
):
    fee = differ(project, faulty)
    project.write("shop.py", corrected)
    for line in lines:
        project.run(line)
    check_all_agree(project, fee)


def test_five_voters_that_differ_keep_one_result(project):
    fee = differ(project, source("import os", "os.getpid()"), nodes=5)
    project.write("shop.py", source())
    project.run("cluster deploy")
    check_all_agree(project, fee, nodes=5)


def test_a_node_that_differs_twice_stops_and_a_deploy_brings_it_back(project):
    project.write("shop.py", source("import sys", '7 + any(w.endswith("/n3") for w in sys.argv)'))
    project.run("cluster up -n 3 --object shop:Shop")
    with contextlib.closing(zraft.Cluster.open(NAME, project.environ)) as cluster:
        assert project.call("sell") == 7
        assert wait_for_problem(cluster, "results-differ").nodes == ["n3"]
        project.run("cluster wait --for converged")
        assert project.call("sell") == 7
        wait_until(
            "n3 stops", lambda: cluster.table()["n3"].state == "fatal" or None, timeout_ms=60_000
        )
        assert "n3 stopped" in _find_difference(cluster)  # as at a test's end
        assert "(the command Shop.sell)" in project.run("cluster status")
        project.write("shop.py", source())
        follow(cluster, "node-down", project.run)
    project.run("cluster wait --for up=3 --for converged")
    assert project.call("fees") == [7, 7]


def test_a_deploy_ends_the_doubt_after_a_replay_without_a_digest(project):
    project.write("shop.py", WITHOUT_DIGEST)
    project.run("cluster up -n 1 --state-machine shop:Shop")
    with zraft.Client(NAME, environ=project.environ, timeout=60) as client:
        client.command(b"sell")
    project.run("node kill n1")
    project.write("shop.py", WITHOUT_DIGEST + "EDITED = True\n")
    project.run("node start n1")
    with contextlib.closing(zraft.Cluster.open(NAME, project.environ)) as cluster:
        follow(cluster, "results-unchecked", project.run)
