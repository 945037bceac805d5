"""Hosts whose setting differs: a client's result stays, and the advice of status ends each wait."""

import os
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.cluster.harness import wait_until
from tests.hosts.clusters import HostCluster
from tests.hosts.network import hosts
from tests.support.advice import commands_in
from tests.support.shops import STEADY, WAIT_S, source

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("namespaces")]

ROOT = Path(__file__).parents[2]
FAULTY = source("from pathlib import Path", 'int(Path(__file__).with_name("fee").read_text())')


@contextmanager
def hosts_with_fees(*fees):
    """Yield three hosts, of which the first leads."""
    with hosts(3, STEADY | {"ZRAFT_MACHINE_OBJECTS": "shop:Shop"}) as made:
        for fee, host in zip(fees, made, strict=True):
            path = [host.directory, ROOT, ROOT / "supervisor"]
            host.environ["PYTHONPATH"] = os.pathsep.join(map(str, path))
            (host.directory / "shop.py").write_text(FAULTY)
            (host.directory / "fee").write_text(str(fee))
        HostCluster(made).whole()
        made[0].zraft("node transfer-leadership --to n1")
        yield made


def wait_for_problem(host, code):
    def find():
        problems = host.json("cluster status")["problems"]
        return next((one for one in problems if one["code"] == code), None)

    return wait_until(code, find, timeout_ms=60_000)


def test_a_deploy_on_a_follower_keeps_the_result_that_three_hosts_computed_differently():
    with hosts_with_fees(7, 8, 9) as (a, b, c):
        assert a.zraft("call Shop.sell --timeout 60s") == "7\n"
        assert "(the command Shop.sell)" in wait_for_problem(c, "results-differ")["text"]
        for host in a, b, c:
            (host.directory / "shop.py").write_text(source())
        b.zraft("cluster deploy", timeout_s=WAIT_S)
        c.zraft("call Shop.sell --timeout 60s")
        assert c.zraft("call Shop.fees") == "[7, 1]\n"
        codes = {one["code"] for one in c.json("cluster status")["problems"]}
        assert codes.isdisjoint({"voter-awaited", "results-differ", "results-unchecked"})


@pytest.mark.parametrize("way_out", ["start", "correct", "remove"])
def test_with_a_host_down_two_that_disagree_wait_and_each_advice_ends_that(way_out):
    with hosts_with_fees(7, 8, 7) as (a, b, c):
        if way_out == "start":
            a.zraft("node stop n3")
        else:
            c.power_off()
        a.zraft("call Shop.sell --timeout 1s", exits=7)
        problem = wait_for_problem(b, "voter-awaited")
        assert problem["text"].startswith("n1 computes another result than n2 for entry ")
        assert problem["text"].endswith(" (the command Shop.sell), so requests wait for n3")
        (_, start), (_, remove), *_ = commands_in(problem["advice"])
        if way_out == "correct":
            (b.directory / "fee").write_text("7")
        lines = {"start": start, "correct": "node restart n2", "remove": f"{remove} --yes"}
        b.zraft(lines[way_out], timeout_s=WAIT_S)
        assert b.zraft("call Shop.fees --timeout 60s") == "[7]\n"
