"""The runbook's recipes for hosts and clients that no longer find the cluster."""

import json

import pytest

import zraft
from tests.runbook.harness import empty_hosts, recipe, three_hosts
from zraft.errors import Unavailable

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


def give_access(site):
    site.a.sh("zraft kv put hello world && zraft key add app > prod.zraft && scp prod.zraft e:")
    site.e.sh("zraft cluster use prod.zraft")


def start_without_leader(host, command):
    """On a busy machine the command gives up, with another exit code, before its node is ready."""
    host.sh(command, expect=None)
    host.sh("zraft cluster wait --for up=1 --timeout 60s")


def test_an_outdated_access_file_is_named_and_renewed():
    """After a new key, a new address and port, and a restore, which makes a new cluster."""
    with empty_hosts() as site:
        site.a.sh("zraft cluster up --host 10.77.0.1 --http off")
        give_access(site)
        site.a.sh("zraft host rekey")
        said = site.e.sh("zraft kv get hello -C prod --timeout 1s", expect=Unavailable.exit_code)
        assert 'the access file of "prod" is outdated' in said
        assert "zraft -C prod cluster renew CODE" in said
        assert "nodes answer" not in said
        assert "access-outdated: " in site.e.sh("zraft cluster status -C prod --timeout 3s")
        with zraft.Client("prod", environ=site.e.environ, timeout=5) as client:
            with pytest.raises(Unavailable) as caught:
                client.kv.get("hello")
            assert "outdated (zraft cluster renew" in caught.value.why
            site.run(recipe("Renew an outdated access file"))
            client.kv.put("again", "1", timeout=30)
            site.e.sh("zraft cluster use prod.zraft -C new")
            assert site.e.sh("zraft kv get hello -C new") == "world\n"

            site.a.sh("zraft cluster down && zraft cluster up --host 10.78.0.1:21300")
            assert ":21300" in site.e.sh("zraft host find 10.78.0.1:21300 -C prod")
            client.kv.put("moved", "1", timeout=30)

        site.a.sh("zraft backup save b.zbak && zraft cluster down")
        site.a.sh("zraft backup restore b.zbak -C again -n 1 --yes && zraft cluster down -C again")
        site.a.sh("zraft cluster up -C again --host 10.77.0.1 --http off")
        assert "  zraft cluster renew " in site.a.sh("zraft host code -C again")  # without -C
        assert "--restored" in site.e.sh("zraft cluster renew zh1:… -C prod", expect=5)
        site.e.sh("zraft cluster renew zh1:… -C prod --restored")
        assert site.e.sh("zraft kv get again -C prod") == "1\n"
        site.a.sh("zraft key revoke app -C again")
        assert "was revoked" in site.e.sh("zraft cluster status -C prod")


def test_hosts_and_clients_find_each_other_after_all_have_moved_or_changed():
    with three_hosts() as site:
        give_access(site)
        site.a.sh("zraft cluster down")
        steps = recipe("All machines have new IP addresses")
        for step in steps[:3]:
            start_without_leader(site.hosts[step.host], step.command)
        site.c.power_off()  # what is found must not depend on a running node
        site.c.sh("zraft host find 10.78.0.2")
        site.c.sh("zraft cluster up --timeout 60s")
        found = json.loads(site.e.sh("zraft host find 10.78.0.2 -C prod --json"))
        assert ([*found["found"]], [*found["missing"]]) == (["n2", "n3"], ["n1"])
        site.run(steps[3:])
        assert site.e.sh("zraft kv get hello -C prod --timeout 30s") == "world\n"

        assert "leader in term" in site.run(recipe("Small writes work, large ones time out"))[0]

        site.c.power_off()
        site.a.sh("zraft cluster invite")
        site.d.sh("zraft cluster join zr1:… --host 10.77.0.4")
        site.e.sh("zraft cluster join zr1:… --host 10.77.0.5")
        site.d.sh("zraft node remove n1 --yes && zraft node remove n2 --yes")
        site.d.sh("zraft kv put hello again")
        start_without_leader(site.c, "zraft cluster up --timeout 2s")
        assert "cluster renew" in site.c.sh("zraft cluster status")
        site.run(recipe("A host was off while all others changed"))
        site.d.power_off()
        site.c.sh("zraft kv put c votes --timeout 30s")
        assert site.c.sh("zraft kv get hello --at n3 --consistency stale").startswith("again\n")
