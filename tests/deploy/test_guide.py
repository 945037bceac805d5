"""The recipes of the deployment guide, word for word, and the mistakes that are near them."""

import os
import re
import signal
import socket
from contextlib import closing

import pytest
import yaml
from msgspec.structs import replace

from tests.cluster.harness import wait_until
from tests.cluster.machines import machines
from tests.deploy.playing import DEPLOY, GUIDE, WAIT_MS, platform, recipe, section
from zraft.cluster.connect.supervisors.launch import wait_for_end
from zraft.cluster.connect.supervisors.ownership import find_owner
from zraft.cluster.control import Cluster
from zraft.topology.paths import read_cluster_file
from zraft.web.health import ready
from zraft.web.poller import HostSample

pytestmark = pytest.mark.cluster
JOIN = "cluster join zr1:…"


def node_of(site, number):
    return read_cluster_file(site.hosts[number].home / "default").members[0].name


def check_voters(site, count):
    """Each container has one voter, at its own address, and the last one takes a write."""
    site.zraft(0, f"cluster wait --for voters={count} --for up={count} --for quorum")
    nodes = site.hosts[0].json("cluster", "status")["nodes"]
    assert sorted(node["host"] for node in nodes) == [one.address for one in site.hosts[:count]]
    site.zraft(count - 1, "kv incr checks")


def wait_until_missed(site):
    """These pods have long timeouts, and an invitation replaces no live node."""

    def is_missed():
        nodes = site.hosts[0].json("cluster", "status")["nodes"]
        peers = [peer for node in nodes if node["role"] == "leader" for peer in node["peers"]]
        return any(peer["contact_ms"] > 2_000 for peer in peers) or None

    wait_until("the leader misses a node", is_missed, timeout_ms=WAIT_MS)


def scale_down(site):
    names = {"n4": node_of(site, 3), "n5": node_of(site, 4)}  # as `cluster status` shows them
    lines = recipe("Scale down", "kustomize")
    site.play([re.sub(r"n[45]", lambda n: names[n[0]], line) for line in lines])


@pytest.mark.thorough
def test_systemd():
    with platform(2) as site:
        site.command = re.search("ExecStart=(.*)", (DEPLOY / "zraft.service").read_text())[1]
        site.start(0, 1)
        steps = recipe("Run zraft as a systemd service")
        up, join = (line.partition("bin/zraft ")[2] for line in steps[-2:])
        site.zraft(0, up.replace("10.0.0.1", "zraft-0"))
        assert (steps[-1][:9], join) == ("echo zr1:", "cluster join -")
        site.zraft(1, f"{JOIN} --host zraft-1")  # all routes on loopback begin at one address
        check_voters(site, 2)


@pytest.mark.thorough
def test_compose_and_who_may_fail():
    with platform(3) as site:
        assert "3 voters: one may fail" in site.play(recipe("Three bare hosts, joined with codes"))
        check_voters(site, 3)
        site.zraft(0, "node stop n2")
        assert "3 voters, but n2 takes no part: no more may fail" in site.zraft(2, JOIN)
        refusal = site.zraft(2, f"{JOIN} --replace n2", expect=5)
        assert "has joined as n3, so it cannot replace n2" in refusal
        assert "is a member already" in site.zraft(2, f"{JOIN} --replace n3")


@pytest.mark.thorough
def test_kubernetes_with_codes():
    with platform(5) as site:
        site.play(recipe("Join the pods with codes"))
        check_voters(site, 3)

        delete_volume, *replace_node = recipe("Replace a lost volume (PVC)")
        site.play([delete_volume])
        for flags in ("", "--host zraft-2", "--host zraft-3"):  # its supervisor says zraft-2
            assert "--replace n3" in site.zraft(2, f"{JOIN} {flags}", expect=5)

        wait_until_missed(site)
        assert "the former n3 is removed" in site.play(replace_node)
        check_voters(site, 3)

        assert "5 voters: two may fail" in site.play(recipe("Scale up", "kustomize"))
        check_voters(site, 5)
        scale_down(site)
        check_voters(site, 3)
        site.zraft(1, "cluster down --here")
        assert site.zraft(2, "kv get checks") == "4\n"


@pytest.mark.thorough
def test_kubernetes_with_a_hosts_file():
    with platform(5) as site:
        site.play(recipe("Join the pods automatically with a hosts file"))
        check_voters(site, 3)

        site.play(recipe("Replace a lost volume (PVC)")[:1])

        def has_joined():
            return any(one["event"] == "node.ready" for one in site.events(2)) or None

        wait_until("its log shows the new node", has_joined, timeout_ms=WAIT_MS)
        check_voters(site, 3)

        site.play(recipe("Scale up with a hosts file"))
        check_voters(site, 5)
        scale_down(site)
        check_voters(site, 3)
        assert site.zraft(2, "kv get checks") == "4\n"


@pytest.mark.thorough
def test_a_member_may_move_to_the_address_of_a_lost_one():
    with platform(3) as site:
        site.play(recipe("Three bare hosts, joined with codes"))
        site.stop(1)
        site.stop(2)
        site.command = "zraft host run --host zraft-2"
        site.start(1)
        site.zraft(0, "cluster wait --for quorum --for up=2")
        duplicate = f"n2 and n3 are both at {site.hosts[2].address}:21000"
        for number in (0, 1):
            assert duplicate in site.zraft(number, "cluster status")
        assert duplicate in site.zraft(0, "doctor")
        site.zraft(0, "node remove n3 --yes")
        problems = site.hosts[0].json("cluster", "status")["problems"]
        assert "address-shared" not in [one["code"] for one in problems]


@pytest.mark.thorough
@pytest.mark.needs("linux")
@pytest.mark.parametrize("node_runs", [True, False])
def test_a_volume_that_is_deleted_under_its_processes_gives_no_fourth_voter(node_runs):
    with platform(3) as site:
        site.play(recipe("Three bare hosts, joined with codes"))
        pids = {site.running[2].pid}
        if node_runs:
            pids.add(find_owner(site.hosts[2].home / "default" / "n3").pid)
        else:
            site.zraft(2, "node stop n3")
        site.wipe(2)
        for flags in ("", "--host zraft-2"):
            refusal = site.zraft(2, f"{JOIN} {flags}", expect=5)
            assert {*map(int, re.search(r"kill ([\d ]+)", refusal)[1].split())} == pids
        for pid in pids:
            os.kill(pid, signal.SIGTERM)
        assert all(wait_for_end(pid, WAIT_MS) for pid in pids)
        site.stop(2)
        site.start(2)
        wait_until_missed(site)
        site.zraft(2, f"{JOIN} --replace n3")
        check_voters(site, 3)


@pytest.mark.thorough
def test_a_larger_store():
    with platform(1) as site:
        site.start(0)
        site.zraft(0, "cluster up")
        site.stop(0)
        site.hosts[0].environ["ZRAFT_STORE_MAX_BYTES"] = "4GiB"
        site.start(0)
        assert site.events(0)[0]["event"] == "host.warned"
        for command in re.findall("`zraft (.*?)`", section("Give the store more memory")):
            site.zraft(0, command)
        settings = read_cluster_file(site.hosts[0].home / "default").settings
        assert settings["store"]["max_bytes"] == 4 << 30
        assert site.running[0].poll() is None, "the container stays"


@pytest.mark.thorough
def test_a_members_ports_are_taken_under_any_name(port):
    with machines(3, in_process=True) as (a, b, c):
        code = a.json("cluster", "up", "--host", a.address, "--http", "off")["join"]
        b.zraft("cluster", "join", code, "--host", f"127.0.0.1:{port}")
        b.zraft("cluster", "down", "--here")
        for host in (f"localhost:{port}", f"127.0.0.1:{port + 3}"):
            flags = ("--host", host, "--listen", "127.0.0.1")
            assert "--replace n2" in c.zraft("cluster", "join", code, *flags, expect=5)


@pytest.mark.slow
def test_the_service_in_place_of_etcd_is_healthy_once_its_port_is_open(port):
    service = yaml.safe_load(re.search(r"```yaml\n(.*?)```", GUIDE, re.DOTALL)[1])["etcd"]
    command = service["command"].replace("0.0.0.0:2379", f"127.0.0.1:{port}").split()
    with machines(1, in_process=True) as (host,), host.start(*command[1:]) as container:
        try:
            file = host.home / "default" / "cluster.toml"
            wait_until("it is created", lambda: file.exists() or None, timeout_ms=WAIT_MS)
            host.zraft(*service["healthcheck"]["test"][2:])
            socket.create_connection(("127.0.0.1", port)).close()
            with closing(Cluster.open("default", host.environ)) as cluster:
                row, statuses = cluster.table()["n1"], cluster.statuses()
            for state, is_ready in (("starting", False), ("running", True)):
                rows = {"n1": replace(row, etcd=replace(row.etcd, state=state))}
                assert ready(HostSample("default", 50, rows, statuses)).good == is_ready
        finally:
            container.terminate()
            container.communicate()
