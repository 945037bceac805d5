"""Machines that are known in advance: one birth, whatever is repeated, wiped or down."""

import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.cluster.harness import end_everything, wait_until
from tests.cluster.machines import Machine, machines

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


class Fleet:
    """Three machines under something that restarts them, with one hosts file."""

    def __init__(self, hosts: list[Machine], stack: ExitStack) -> None:
        self.hosts = hosts
        self._stack = stack
        self.file = hosts[0].home.parent / "hosts.toml"
        names = [host.address for host in hosts]
        self.file.write_text(hosts[0].zraft("host", "keys", *names))

    def start(self, host: Machine) -> None:
        """Start a machine, as Kubernetes starts a pod."""
        words = ("host", "run", "--hosts", str(self.file), "--host", host.address)
        process = self._stack.enter_context(host.start(*words))
        self._stack.callback(process.kill)

    def wipe(self, host: Machine) -> None:
        """End a machine, and lose its disk."""
        end_everything(host.home)
        shutil.rmtree(host.home / "default", ignore_errors=True)

    def up(self, host: Machine, expect: int = 0) -> str:
        """Say `cluster up` there."""
        words = ("cluster", "up", "--hosts", str(self.file), "--host", host.address)
        return host.zraft(*words, expect=expect)


@pytest.fixture
def fleet() -> Iterator[Fleet]:
    """Three machines that stand by."""
    with machines(3) as hosts, ExitStack() as stack:
        made = Fleet(hosts, stack)
        for host in hosts:
            made.start(host)
        yield made


def cluster_id(host: Machine) -> str:
    """Return which cluster a machine belongs to; empty if it has none."""
    path: Path = host.home / "default" / "cluster.toml"
    lines = path.read_text().splitlines() if path.exists() else []
    return next((line for line in lines if line.startswith("cluster_id")), "")


def test_a_cluster_is_created_only_once(fleet: Fleet) -> None:
    """Whoever lost its disk is let in again, the first host included."""
    a, b, c = fleet.hosts
    assert "the cluster must be created on" in fleet.up(b, expect=2)
    assert 'Created cluster "default"' in fleet.up(a)
    born = cluster_id(a)
    assert "is already running" in fleet.up(a)
    assert {cluster_id(host) for host in (a, b, c)} == {born}
    a.zraft("kv", "put", "hello", "world")
    for host in (b, a):
        fleet.wipe(host)
        c.zraft("cluster", "wait", "--for", "leader")
        if host is a:
            assert "exists already" in fleet.up(a)
        assert cluster_id(host) == ""
        fleet.start(host)
        wait_until("it is let in", lambda: cluster_id(host) or None, timeout_ms=30_000)  # noqa: B023
        c.zraft("cluster", "wait", "--for", "voters=3", "--for", "up=3")
        assert cluster_id(host) == born
    assert a.zraft("kv", "get", "hello") == "world\n"


def test_a_host_that_is_silent_might_have_the_cluster(fleet: Fleet) -> None:
    """So nothing is created until it answers, or somebody says that it never existed."""
    a, b, c = fleet.hosts
    fleet.wipe(c)
    told = fleet.up(a, expect=6)
    assert f"{c.address} does not answer, and might have the cluster" in told
    assert cluster_id(a) == ""
    words = ("--hosts", str(fleet.file), "--host", a.address, "--absent", c.address)
    a.zraft("cluster", "up", *words)
    assert cluster_id(b) == cluster_id(a) != ""


def test_the_first_host_needs_no_host_run_to_get_its_key():
    """The others expect the key of the file there, and would never join with another one."""
    with machines(2) as (a, b), ExitStack() as stack:
        fleet = Fleet([a, b], stack)
        fleet.start(b)
        key = b.home / "default" / "host.key"
        wait_until("b waits", lambda: key.exists() or None, timeout_ms=20_000)
        fleet.up(a)
        assert cluster_id(b) == cluster_id(a)
