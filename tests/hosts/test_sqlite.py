"""`zraft.sqlite` on three hosts: a host that fails takes its node and its programs with it."""

import pytest

from tests.cluster.sqlite.bank import Bank
from tests.hosts.clusters import host_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.thorough, pytest.mark.needs("namespaces")]


def test_transfers_go_on_while_the_host_of_the_leader_is_down(tmp_path):
    with host_cluster() as cluster:
        leader = cluster.whole()
        lost, (first, second) = cluster.host_of(leader), cluster.others(leader)
        with Bank(tmp_path, first) as bank:
            doomed, _ = bank.start("teller", on=lost)
            bank.start("teller", on=second)
            bank.start("reader", on=first)
            bank.work()

            lost.power_off()
            bank.write_off(doomed)
            bank.work()
            assert cluster.leader() != leader
            bank.start("teller", on=first)  # it has to find the cluster, and has no cache
            bank.work()
            bank.check()
            assert not bank.errors()


def test_a_teller_whose_host_is_cut_off_gets_errors_and_harms_no_other(tmp_path):
    with host_cluster() as cluster:
        leader = cluster.whole()
        alone, others = cluster.host_of(leader), cluster.others(leader)
        with Bank(tmp_path, others[0]) as bank:
            cut_off = {bank.start(role, on=alone)[0] for role in ("teller", "reader")}
            bank.start("teller", on=others[0])
            bank.start("reader", on=others[1])
            bank.work()

            def failing():
                return {note["by"] for note in bank.notes.of("error")}

            alone.firewall("drop")
            for other in others:
                alone.way_to(other, gate="drop")
            bank.wait_until("both programs there have failed", lambda: failing() >= cut_off)
            bank.wait_for_commits(10)

            alone.firewall("open")
            for other in others:
                alone.way_to(other, gate="open")
            bank.work()
            bank.check()
            assert failing() == cut_off
