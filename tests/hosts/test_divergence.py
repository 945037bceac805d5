"""Each of three hosts has computed another result. A deploy keeps the one that the client got."""

import os
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.hosts.clusters import HostCluster
from tests.hosts.network import PROGRAM, hosts
from tests.support.advice import steps_in
from tests.support.shops import STEADY, WAIT_S, source

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("namespaces")]

ROOT = Path(__file__).parents[2]
FAULTY = source("from pathlib import Path", 'int(Path(__file__).with_name("fee").read_text())')


@contextmanager
def hosts_that_differ():
    """Sell once for the leader's fee of 7, and install the corrected class."""
    with hosts(3, STEADY | {"ZRAFT_MACHINE_OBJECTS": "shop:Shop"}) as made:
        for fee, host in enumerate(made, 7):
            path = [host.directory, ROOT, ROOT / "supervisor"]
            host.environ["PYTHONPATH"] = os.pathsep.join(map(str, path))
            (host.directory / "shop.py").write_text(FAULTY)
            (host.directory / "fee").write_text(str(fee))
        HostCluster(made).whole()
        made[0].zraft("node transfer-leadership --to n1")
        assert made[0].zraft("call Shop.sell --timeout 60s") == "7\n"
        for host in made:
            (host.directory / "shop.py").write_text(source())
        yield made


def check_all_agree(host):
    host.zraft("call Shop.sell --timeout 60s")
    assert host.zraft("call Shop.fees") == "[7, 1]\n"
    host.zraft("cluster wait --for up=3 --for converged --timeout 50s")
    status = host.zraft("cluster status")
    assert "equal on n1 n2 n3" in status
    assert "quorum 3/3" in status


def test_a_deploy_on_a_follower_replaces_it_and_the_other():
    with hosts_that_differ() as (_, b, c):
        assert b.json("cluster deploy", timeout_s=WAIT_S)["repaired"] == ["n2", "n3"]
        check_all_agree(c)


def test_with_a_host_down_the_deploy_is_refused_and_its_advice_succeeds():
    with hosts_that_differ() as (a, b, c):
        c.power_off()
        assert "bring back" not in a.zraft("cluster status")
        for line in ("cluster deploy --hold", "cluster deploy"):
            refusal = b.run(f"sh -c '{PROGRAM} {line} 2>&1'", exits=6, timeout_s=WAIT_S)
        *repair, promote_third = steps_in(refusal)
        for line in repair:
            b.zraft(line, timeout_s=WAIT_S)
        assert b.zraft("call Shop.fees") == "[7]\n"

        c.power_on()
        c.zraft("cluster up", timeout_s=WAIT_S)
        b.zraft(promote_third, timeout_s=WAIT_S)
        check_all_agree(c)
