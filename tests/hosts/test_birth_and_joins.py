"""Three commands make a cluster of three hosts, and whoever is interrupted goes on."""

import random
import re
import sys

import pytest

from tests.hosts.clusters import AT_LENGTH, HostCluster
from tests.hosts.network import PROGRAM, hosts
from zraft import clock

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("namespaces")]

JOINS_MS = 3_000
PRINTED = (
    r"""Created cluster "default" \(1 node on 10\.77\.0\.1, encrypted, tcp 21000–21004\)
  ✓ n1 pid \d+   ✓ leader n1 elected in term 1 \(\d+ms\)
One node survives no failure\. On two more machines, within the hour:
  echo zr1:10\.77\.0\.1:21000:\S+ \| zraft -C default cluster join -
""",
    r"""  ✓ 10\.77\.0\.2 reaches itself and n1   ✓ n2 joined, caught up \d+ entries in \S+s, votes
2 voters: both are needed until a third joins
""",
    r"""  ✓ 10\.77\.0\.3 reaches itself, n1 and n2   ✓ n3 joined, caught up .*, votes
3 voters: one may fail
""",
)


def test_three_commands_make_a_cluster_of_three_hosts() -> None:
    """Each says what it did, what is reachable, and how many failures the cluster survives."""
    with hosts(3) as made:
        begun_ms = clock.now_ms()
        cluster = HostCluster(made)
        took_ms = clock.now_ms() - begun_ms
        sys.stdout.write(f"three commands: {took_ms} ms\n")
        for printed, expected in zip(cluster.printed, PRINTED, strict=True):
            assert re.fullmatch(expected, printed), printed
        assert took_ms < (10_000 if AT_LENGTH else 60_000)
        cluster.whole()
        made[2].zraft("kv put hello world")
        assert made[0].zraft("kv get hello").strip() == "world"
        assert made[0].zraft("cluster up").endswith("Next   zraft cluster status\n")


def test_a_join_that_is_killed_goes_on_when_it_is_repeated() -> None:
    """At whatever step, with or without the machine: in the end it is one member."""
    rng = random.Random(2)
    with hosts(3) as (a, b, c):
        cluster = HostCluster([a, b])
        for _ in range(25 if AT_LENGTH else 1):
            for power_fails in (False, True):
                with c.running(f"{PROGRAM} {cluster.join}"):
                    clock.pause(rng.uniform(0, JOINS_MS))
                if power_fails:
                    c.power_off()
                    c.power_on()
            c.zraft(cluster.join)
            status = a.json("cluster status")
            found = [node["host"] for node in status["nodes"]]
            assert sorted(found) == [a.address, b.address, c.address]
            voters = status["configuration"]["voters"]
            assert len(voters) == 3
            b.zraft(f"node remove {voters[-1]} --yes")
            c.zraft("cluster down --here --purge --yes")


def test_a_leader_and_a_follower_are_removed_on_their_own_hosts() -> None:
    """From then on, the other hosts refuse the machine on which the command runs."""
    with hosts(3) as (a, b, c):
        HostCluster([a, b, c])
        a.zraft("node transfer-leadership --to n1")
        assert a.json("node remove n1 --yes --timeout 30s")["voters"] == ["n2", "n3"]
        b.zraft("cluster wait --for leader --for voters=2")
        b.zraft("node transfer-leadership --to n2")
        assert "removed n3" in c.zraft("node remove n3 --yes --timeout 30s")
        b.zraft("cluster wait --for leader --for voters=1")
