"""The manual's recipe on three hosts: a setting in `ZRAFT_BUILD_TAG` changes no result unseen."""

import os
from pathlib import Path

import pytest

from tests.hosts.clusters import HostCluster
from tests.hosts.network import PROGRAM, hosts
from tests.support.shops import STEADY, WAIT_S, source

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("namespaces")]

ROOT = Path(__file__).parents[2]
READS = {
    "file": 'int(Path(__file__).with_name("fee").read_text())',
    "variable": 'int(os.environ["SHOP_FEE"])',
}
RECIPE = 'os.environ["ZRAFT_BUILD_TAG"] = f"fee={FEE}"\n'


def set_fee(host, fee):
    (host.directory / "fee").write_text(str(fee))
    host.environ["SHOP_FEE"] = str(fee)


def restart(host):
    host.zraft("cluster down --here")
    host.zraft("cluster up", timeout_s=WAIT_S)


@pytest.mark.parametrize("kind", READS)
def test_a_host_with_another_setting_is_named_and_outvoted(kind):
    code = source("import os\nfrom pathlib import Path", READS[kind], ending=RECIPE)
    with hosts(3, STEADY | {"ZRAFT_MACHINE_OBJECTS": "shop:Shop"}) as made:
        a, _, c = made
        for host in made:  # so that each imports its own copy, although they share a disk
            path = [host.directory, ROOT, ROOT / "supervisor"]
            host.environ["PYTHONPATH"] = os.pathsep.join(map(str, path))
            (host.directory / "shop.py").write_text(code)
            set_fee(host, 7)
        cluster = HostCluster(made)
        cluster.whole()
        assert a.zraft("call Shop.sell --timeout 60s") == "7\n"

        set_fee(c, 9)
        restart(c)
        cluster.whole()
        problems = {one["code"]: one["text"] for one in a.json("cluster status")["problems"]}
        assert "(tag 'fee=7') on n1, n2" in problems["builds-differ"]
        assert "(tag 'fee=9') on n3" in problems["builds-differ"]
        refusal = a.run(f"sh -c '{PROGRAM} cluster deploy 2>&1'", exits=78, timeout_s=WAIT_S)
        assert "ZRAFT_BUILD_TAG is 'fee=9' instead of 'fee=7'" in refusal

        a.zraft("node transfer-leadership --to n3")
        assert cluster.leader() == "n3"
        assert a.zraft("call Shop.sell --timeout 60s") == "7\n"  # without the recipe, 9

        set_fee(c, 7)
        restart(c)
        a.zraft("cluster deploy", timeout_s=WAIT_S)
        assert c.zraft("call Shop.fees") == "[7, 7]\n"
