"""The runbook's recipes for maintenance: refused, interrupted, repeated, and then as written."""

import contextlib
import os
import shutil

import msgspec
import pytest

from tests.cluster.harness import wait_until
from tests.runbook.harness import recipe, three_hosts
from zraft.cluster.connect.credentials import JoinCode
from zraft.cluster.connect.supervisors.record import find_supervisor
from zraft.cluster.control import Cluster
from zraft.cluster.members import membership
from zraft.cluster.provision import rekey
from zraft.cluster.provision.join import JoinOperation, JoinSpec
from zraft.errors import ControlError, MembershipRefused, Unavailable
from zraft.topology.keys import read_key_pair

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


class Interrupt(BaseException):
    """The command ends here."""


@contextlib.contextmanager
def interrupted(owner, name):
    """End the block when its first call of a function has returned."""
    function = getattr(owner, name)

    def last_step(*arguments, **options):
        function(*arguments, **options)
        raise Interrupt

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, name, last_step)
        with pytest.raises(Interrupt):
            yield


def seen_from(host):
    return contextlib.closing(Cluster.open("default", host.environ))


def change_key(host):
    return rekey.rekey("default", host.environ, 60_000, lambda _text: None).key


def test_a_key_is_rotated_without_losing_the_quorum(monkeypatch):
    with three_hosts() as site, seen_from(site.a) as cluster:
        directory = site.b.home / "default"
        old = read_key_pair(directory)
        site.a.sh("zraft key add laptop")
        cluster.act("stop", ["n3"])
        with monkeypatch.context() as patch:
            patch.setattr(rekey, "MISSING_TIMEOUT_MS", 0)
            with pytest.raises(MembershipRefused, match="no quorum"):
                change_key(site.b)
        assert not (directory / "rekey").exists()
        site.b.sh("zraft kv put hello world --timeout 30s")
        cluster.act("start", ["n3"])
        cluster.wait_for(["up=3", "converged"])

        # n3 fails too late for any check: there is no quorum until n2 has restarted.
        with interrupted(rekey.Announcement, "_is_confirmed"):
            change_key(site.b)
        wait_until(
            "n1 has the change",
            lambda: cluster.reload().remote("n2").key != old.public.hex() or None,
            timeout_ms=30_000,
        )
        cluster.act("kill", ["n3"])
        for owner, step in ((Cluster, "down"), (rekey, "write_key_pair"), (rekey, "_start")):
            with interrupted(owner, step):
                change_key(site.b)
        (said,) = site.run(recipe("Rotate a host's key"))
        assert "n2 restarted" in said
        assert read_key_pair(directory) != old
        cluster.reload()
        assert cluster.table()["n3"].state == "down"
        site.b.sh("zraft kv put hello again --timeout 30s")
        cluster.act("start", ["n3"])
        cluster.wait_for(["up=3", "converged"])

        # A supervisor that is a service outlives the stop, and must take the new key.
        first = find_supervisor(directory)
        with site.b.start("host", "run") as service:
            try:
                wait_until(
                    "the service has taken over",
                    lambda: find_supervisor(directory) not in {None, first} or None,
                    timeout_ms=30_000,
                )
                (said,) = site.run(recipe("Rotate a host's key"))
                assert "warning: access files (laptop)" in said
                assert find_supervisor(directory).pid == service.pid
                cluster.wait_for(["up=3", "converged"])
            finally:
                service.kill()


def test_nodes_and_hosts_are_replaced():
    with three_hosts() as site, seen_from(site.a) as cluster:
        site.a.sh("zraft kv put hello world")
        shutil.copytree(site.a.home / "default", site.e.home / "default")
        with seen_from(site.e) as copy:
            assert "the other hosts were left alone" in copy.down(purge=True).warnings[0]
        assert os.listdir(site.e.home) == []

        cluster.act("stop", ["n3"])
        for step in ("_start_successor", "_send", "_wait_for_catch_up"):
            with interrupted(membership.MembershipOperation, step):
                cluster.replace_node("n3")
        assert cluster.replace_node("n3").role == "voter"
        assert len([*(site.c.home / "default").glob("n3.quarantine-*")]) == 1
        with pytest.raises(ControlError, match="only a node that is down"):
            cluster.replace_node("n3")
        cluster.act("stop", ["n3"])
        site.run(recipe("Replace a node"))

        site.c.power_off()
        with pytest.raises(Unavailable) as refused:
            cluster.replace_node("n3")
        assert "cluster join - --replace n3" in str(refused.value)
        assert "node remove n3" in str(refused.value)
        invite, join = recipe("Replace a lost host")
        site.run([invite])
        site.d.sh(join.command.replace("n3", "n7"), expect=2)
        assert os.listdir(site.d.home) == []
        spec = JoinSpec("default", JoinCode.parse(site.code), site.d.address, replace="n3")
        for step in ("_committed", "_write"):
            with interrupted(JoinOperation, step):
                JoinOperation(spec, site.d.environ, lambda _event: None).run()
        site.run([join])
        assert cluster.wait_for(["voters=3", "up=3"]).statuses.keys() == {"n1", "n2", "n3"}
        assert site.d.sh("zraft kv get hello --timeout 30s") == "world\n"

        check_purges(site)


def check_purges(site):
    """A purge reaches other hosts only from a host of their cluster. Now those are a, b and d."""
    original, copy = site.a.home / "default", site.e.home / "default"
    site.a.sh("zraft cluster down --here")
    aside = original.rename(site.a.home / ".unreachable")
    for was_started in (False, True):
        shutil.copytree(aside, copy)
        with seen_from(site.e) as copied:
            if was_started:  # its supervisor has then replaced the original's path in cluster.toml
                copied.act("stop", ["n1"])
                copied.down(here=True)
            assert "the other hosts were left alone" in copied.down(purge=True).warnings[0]
        assert os.listdir(site.e.home) == []

    aside.rename(original)
    with seen_from(site.a) as stale:  # as if the hosts had another cluster by now
        stale.file = msgspec.structs.replace(stale.file, cluster_id="0" * 16)
        failures = stale.down(purge=True).failures.values()
        assert ["is another cluster" in one.message for one in failures] == [True] * 3
    assert site.b.sh("zraft kv get hello --timeout 30s") == "world\n"

    site.a.sh("zraft cluster down --here")
    site.a.sh("zraft cluster down --purge --yes")
    assert [os.listdir(host.home) for host in (site.a, site.b, site.d)] == [[], [], []]
