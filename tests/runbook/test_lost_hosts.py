"""The runbook's recipes for hosts that are permanently lost."""

import re

import pytest

from tests.runbook.harness import recipe, three_hosts

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


def test_one_survivor_of_three_makes_a_new_cluster() -> None:
    with three_hosts() as site:
        site.a.sh("zraft kv put hello world")
        site.a.sh("zraft cluster wait --for converged")
        site.b.power_off()
        site.c.power_off()
        said = site.run(recipe("Disaster recovery: recover from a lost majority (quorum loss)"))
        assert re.search(r"echo zr1:\S+ \| zraft -C rescued cluster join -\n", "".join(said))
        assert site.e.sh("zraft kv get hello -C rescued") == "world\n"
        assert site.e.json("cluster", "status", "-C", "rescued")["quorum"]["have"] == 3
