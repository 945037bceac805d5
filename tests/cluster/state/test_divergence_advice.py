"""The ways out after nodes have stopped because their states differ."""

import asyncio
import contextlib

import pytest

import zraft
from tests.cluster.following import follow, wait_for_problem
from tests.cluster.harness import wait_until
from tests.cluster.supervised import NAME, home
from tests.support.advice import commands_in, steps_in
from tests.support.shops import STEADY, ShopProject, source
from zraft.cluster.deploy import rolling_deploy
from zraft.cluster.deploy.differences import differing_followers
from zraft.cluster.members.membership import MembershipOperation
from zraft.local import _find_difference
from zraft.node.server.members.digests import INTERVAL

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
DATABASE = """\
class Books(zraft.Database):
    schema = {1: "CREATE TABLE books (title TEXT)"}
    @zraft.query
    def titles(self) -> list[tuple[str]]:
        return self.db.execute("SELECT title FROM books").fetchall()
"""


@pytest.fixture
def project():
    with home() as place:
        yield ShopProject(place)


def diverge(project, code, *, stopping, flags=""):
    """Sell once, and write on until the nodes compare. Return the cluster, and the sale's fee."""
    project.write("shop.py", code)
    project.run(f"cluster up -n 3 --object shop:Shop {flags}")
    cluster = zraft.Cluster.open(NAME, project.environ)
    fee = project.call("sell")

    async def fill():
        async with zraft.AsyncClient(NAME, environ=project.environ, timeout=10) as client:
            puts = (client.kv.put("key", "value") for _ in range(INTERVAL))
            await asyncio.gather(*puts, return_exceptions=True)  # the quorum may end first

    def have_stopped():
        return sum(row.state == "fatal" for row in cluster.table().values()) == stopping or None

    with contextlib.closing(cluster):
        asyncio.run(fill())
        wait_until("the nodes stop", have_stopped, timeout_ms=60_000)
    return cluster, fee


def test_a_deploy_repairs_one_database(project):
    code = source("import sys", '7 + any(word.endswith("/n3") for word in sys.argv)')
    cluster, _ = diverge(project, code, stopping=1)
    follow(
        cluster, "states-differ", project.run, by_hand=lambda: project.write("shop.py", source())
    )
    project.run("cluster wait --for up=3 --for converged")
    assert "equal on n1 n2 n3" in project.run("cluster status")
    assert project.call("fees") == [7]


def differ(project, code, *, nodes=3):
    """Sell once, so that each node has another state, and still runs. Return the sale's fee."""
    project.write("shop.py", code)
    project.run(f"cluster up -n {nodes} --object shop:Shop", **STEADY)
    fee = project.call("sell")
    with contextlib.closing(zraft.Cluster.open(NAME, project.environ)) as cluster:
        advice = wait_for_problem(cluster, "states-differ").advice
    assert [command for _, command in commands_in(advice)] == [f"-C {NAME} cluster deploy"]
    return fee


def check_all_agree(project, fee, *, nodes=3):
    project.call("sell")
    assert project.call("fees") == [fee, 1]
    project.run(f"cluster wait --for up={nodes} --for converged")
    status = project.run("cluster status")
    assert f"equal on {' '.join(f'n{number + 1}' for number in range(nodes))}" in status
    assert f"quorum {nodes}/{nodes}" in status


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
def test_a_deploy_keeps_the_leaders_state_if_all_nodes_differ(project, faulty, corrected, lines):
    fee = differ(project, faulty)
    project.write("shop.py", corrected)
    for line in lines:
        project.run(line)
    check_all_agree(project, fee)


def test_prepare_replaces_them_too_if_only_a_setting_was_corrected(project):
    setting = project.directory / "setting"
    fee = differ(project, source("import os", f'1 if os.path.exists("{setting}") else os.getpid()'))
    setting.touch()
    for line in ("cluster deploy --prepare", "cluster restart", "cluster deploy --finish"):
        project.run(line)
    check_all_agree(project, fee)


def test_if_five_voters_differ_the_deploy_is_refused_and_its_advice_succeeds(project):
    fee = differ(project, source("import os", "os.getpid()"), nodes=5)
    project.write("shop.py", source())
    assert "then: repeat this command" in project.run("cluster deploy --prepare", exits=6)
    for line in steps_in(project.run("cluster deploy", exits=6)):
        project.run(line)
    check_all_agree(project, fee, nodes=5)


@pytest.mark.parametrize("error", [zraft.Unavailable, KeyboardInterrupt])
def test_the_advice_after_an_unfinished_replacement_succeeds(project, monkeypatch, error):
    def fail(*_arguments, **_options):
        raise error("planted")

    fee = differ(project, source("import os", "os.getpid()"))
    project.write("shop.py", source())
    events = []
    monkeypatch.setattr(MembershipOperation, "replace", fail)
    cluster = zraft.Cluster.open(NAME, project.environ)
    with contextlib.closing(cluster), pytest.raises(error) as caught:
        cluster.deploy(progress=events.append)
    advice = events[-1].message if error is KeyboardInterrupt else caught.value.try_[0]
    ((_, replace),) = commands_in(advice)
    project.run(f"{replace} --yes")
    project.run("cluster deploy")
    check_all_agree(project, fee)


def test_no_node_is_replaced_under_a_new_leader_with_another_state(project, monkeypatch):
    def compare_and_hand_over(cluster):
        names = differing_followers(cluster)
        if cluster.statuses()[names[0]].hold is not None:
            cluster.transfer_leadership(names[-1])
        return names

    fee = differ(project, source("import os", "os.getpid()"))
    project.write("shop.py", source())
    monkeypatch.setattr(rolling_deploy, "differing_followers", compare_and_hand_over)
    cluster = zraft.Cluster.open(NAME, project.environ)
    with contextlib.closing(cluster), pytest.raises(zraft.Unavailable, match="leader") as caught:
        cluster.deploy()
    for line in steps_in(f"try: {caught.value.try_[0]}"):
        project.run(line)
    check_all_agree(project, fee)


def test_a_start_repairs_a_majority_whose_state_is_in_memory(project):
    cluster, fee = diverge(project, IN_MEMORY.format(fee="os.getpid()"), stopping=2)
    assert "stopped with a state that differs" in _find_difference(cluster)  # as at a test's end
    (_, _logs), (_, start), *_ = commands_in(wait_for_problem(cluster, "states-differ").advice)
    project.write("shop.py", IN_MEMORY.format(fee=1))
    project.run(start)
    project.run("cluster deploy")
    project.call("sell")
    assert project.call("fees") == [fee, 1]


def test_a_deploy_repairs_such_a_majority_beside_a_sound_database(project):
    code = IN_MEMORY.format(fee="os.getpid()") + DATABASE
    cluster, fee = diverge(project, code, stopping=2, flags="--object shop:Books")
    advice = wait_for_problem(cluster, "states-differ").advice
    assert "node start" in advice
    assert "--new-cluster" in advice
    project.write("shop.py", IN_MEMORY.format(fee=1) + DATABASE)
    project.run("cluster deploy")
    project.call("sell")
    assert project.call("fees") == [fee, 1]


def test_a_rescue_keeps_the_acknowledged_rows_after_a_majority_of_databases_has_stopped(project):
    cluster, fee = diverge(project, source("import os", "os.getpid()"), stopping=2)
    advice = wait_for_problem(cluster, "states-differ").advice
    assert "uuid4" in advice
    project.write("shop.py", source())
    exits = {name: row.last_exit for name, row in cluster.table().items()}
    assert "--new-cluster" in project.run("cluster deploy", exits=6)
    with contextlib.closing(cluster):
        assert {name: row.last_exit for name, row in cluster.table().items()} == exits

    _, (_, down), (_, rescue) = commands_in(advice)
    assert str(cluster.link) in project.run(down)
    assert "--new-cluster" in project.run(f"doctor {cluster.link}")
    project.environ["ZRAFT_CLUSTER"] = "rescued"
    try:
        assert "best log, but" not in project.run(rescue.replace("DIR", str(cluster.link)))
        project.run("cluster deploy")
        project.run("node add")
        project.run("call Shop.sell")
        assert project.run("call Shop.fees") == f"[{fee}, 1]\n"
    finally:
        project.run("cluster down --purge --yes")
