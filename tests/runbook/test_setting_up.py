"""The recipes that set up a cluster on several hosts, and that stop and start it as a whole."""

import pytest

from tests.cluster.harness import wait_until
from tests.runbook.harness import HOSTS, PATIENT, empty_hosts, recipe, three_hosts

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


def on_one_machine(steps):
    """Add what hosts need that share a machine: all its routes begin at one address."""
    for step in steps:
        command = step.command
        if command.endswith("cluster join -"):
            command += f" --host 10.77.0.{HOSTS.index(step.host) + 1}"
        elif "--host " in command:
            command = f"{PATIENT} {command} --http off"
        yield step._replace(command=command)


def voters(host):
    return {node["name"] for node in host.json("cluster", "status")["nodes"]}


def test_three_hosts_survive_a_power_cut_change_a_host_and_serve_a_laptop():
    with empty_hosts() as site:
        *_, joined = site.run(on_one_machine(recipe("Set up a cluster on three machines")))
        assert "3 voters: one may fail" in joined

        write, *rest = recipe("Test a failover")
        site.run([write])
        site.b.power_off()
        site.run(rest)
        site.run(recipe("Start the nodes after a reboot")[:1])  # the others need systemd
        assert site.b.sh("zraft kv get hello") == "again\n"

        site.run(on_one_machine(recipe("Add and remove hosts")))
        assert voters(site.a) == {"n1", "n3", "n4"}

        add, *use, forget = recipe("Connect a remote client: a laptop or an application server")
        site.run([add])
        site.e.sh("scp a:prod.zraft .")
        site.run(use)
        assert site.a.sh("zraft kv get hello") == "from far away\n"
        site.run(recipe("List and revoke access keys"))
        site.e.sh("zraft kv get hello -C prod --timeout 2s", expect=None)
        site.run([forget._replace(command=f"{forget.command} --yes")])


def test_hosts_that_join_copy_the_settings_for_a_wan():
    with empty_hosts() as site:
        init, up = recipe("Run across data centers or regions (WAN)")
        site.run([init, up._replace(command=f"{up.command} --http off")])
        site.b.sh("zraft cluster join zr1:… --host 10.77.0.2")
        assert site.b.json("config", "show")["settings"]["timing"]["election_min_ms"] == 1500


def test_a_cluster_moves_from_one_machine_to_several():
    with empty_hosts() as site:
        site.a.sh(f"{PATIENT} zraft cluster up -n 3 && zraft kv put hello world")
        down, up, *removals = on_one_machine(recipe("Move a cluster from one machine to several"))
        site.run([down, up])
        site.b.sh("zraft cluster join zr1:… --host 10.77.0.2")
        site.c.sh("zraft cluster join zr1:… --host 10.77.0.3")
        site.run(removals)
        assert voters(site.c) == {"n1", "n4", "n5"}
        assert site.c.sh("zraft kv get hello") == "world\n"


def test_hosts_with_a_hosts_file_join_by_themselves():
    with empty_hosts() as site:
        keys, *waiting, up = recipe("Bootstrap automatically with a hosts file")
        site.run([keys])
        site.a.sh("scp hosts.toml b: && scp hosts.toml c:")
        for step in on_one_machine(waiting):
            site.hosts[step.host].sh(f"{step.command} 2> host.log &")

        def both_wait():
            logs = [host.files / "host.log" for host in (site.b, site.c)]
            return all(log.exists() and log.stat().st_size for log in logs) or None

        wait_until("they wait for a cluster", both_wait, timeout_ms=30_000)
        assert "3 voters: one may fail" in site.run(on_one_machine([up]))[0]


def test_all_hosts_stop_and_start_together():
    with three_hosts() as site:
        site.a.sh("zraft kv put hello world")
        save, down, first, *others = recipe("Stop, install and start")
        site.run([save, down])
        site.run([first._replace(command=f"{first.command} &"), *others])  # it waits for a majority
        site.c.sh("zraft cluster wait --for up=3")
        assert site.c.sh("zraft kv get hello") == "world\n"
