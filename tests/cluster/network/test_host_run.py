"""`zraft host run`: what a boot, a container and systemd rely on; and verbs from other hosts."""

import signal
import subprocess
import sys
from collections.abc import Iterator

import pytest

from tests.cluster.harness import read_events, wait_until
from tests.cluster.machines import CODE, Machine, machines
from tests.cluster.supervised import living
from zraft.cluster.connect.supervisors.record import supervisor_dir
from zraft.cluster.control import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

LEFT = 128 + signal.SIGTERM
"""The exit code of a supervisor that was told to end, and left its nodes alone."""


@pytest.fixture
def host() -> Iterator[Machine]:
    """A machine whose cluster of one node is up."""
    with machines(1) as (found,):
        found.zraft("cluster", "up", "--host", found.address)
        yield found


def cluster(host: Machine) -> Cluster:
    """Return the cluster as this host sees it."""
    return Cluster.open("default", host.environ)


def boot(host: Machine) -> subprocess.Popen[bytes]:
    """Begin what a boot begins; return once it is the supervisor."""
    return serving(host, host.start("host", "run"))


def serving(host: Machine, service: subprocess.Popen[bytes]) -> subprocess.Popen[bytes]:
    """Return a process once it is the supervisor."""

    def serves() -> bool | None:
        hello = cluster(host).supervisor()
        return (hello is not None and hello.pid == service.pid) or None

    wait_until("it serves", serves, timeout_ms=20_000)
    return service


def with_leader(host: Machine) -> int | None:
    """Wait for a leader; return the pid of n1."""
    found = cluster(host)
    found.wait_for(["leader"])
    return found.table()["n1"].pid if found.file.member("n1") else None


def end(service: subprocess.Popen[bytes], number: int) -> int:
    """Send a signal and return the exit code."""
    service.send_signal(number)
    service.communicate(timeout=30)
    return service.returncode


@pytest.mark.thorough
def test_nodes_outlive_a_supervisor_that_is_killed_or_replaced(host: Machine) -> None:
    """The next one takes them over."""
    service = boot(host)
    pid = with_leader(host)
    assert end(service, signal.SIGKILL) == -signal.SIGKILL
    service = boot(host)
    assert with_leader(host) == pid
    assert end(service, signal.SIGTERM) == LEFT, "systemd starts the next one"
    service = boot(host)
    assert with_leader(host) == pid
    host.zraft("cluster", "down", "--here")
    assert not living(pid)
    assert end(service, signal.SIGTERM) == LEFT


@pytest.mark.thorough
def test_a_boot_starts_what_was_not_stopped_by_name(host: Machine) -> None:
    """`systemctl stop` ends all nodes of the host, and means none of them."""
    service = boot(host)
    host.zraft("cluster", "down", "--here")
    assert end(service, signal.SIGTERM) == LEFT
    service = boot(host)
    with_leader(host)
    host.zraft("node", "stop", "n1")
    host.zraft("cluster", "down", "--here")
    assert end(service, signal.SIGTERM) == LEFT
    service = boot(host)
    assert cluster(host).table()["n1"].state == "down"
    host.zraft("node", "start", "n1")
    assert end(service, signal.SIGTERM) == LEFT
    host.zraft("cluster", "down")


@pytest.mark.thorough
def test_sighup_reopens_all_logs(host: Machine) -> None:
    """Whoever renames them finds new ones; no process ends."""
    service = boot(host)
    pid = with_leader(host)
    directory = host.home / "default"
    for name in ("n1", "supervisor"):
        (directory / name / "log.jsonl").rename(directory / name / "old")
    service.send_signal(signal.SIGHUP)
    host.zraft("node", "pause", "n1", "--for", "100ms")
    cluster(host).step_down("n1")
    assert with_leader(host) == pid
    assert read_events(supervisor_dir(directory))
    assert read_events(directory / "n1")
    assert end(service, signal.SIGTERM) == LEFT
    host.zraft("cluster", "down")


@pytest.mark.thorough
def test_down_and_up_from_another_host() -> None:
    """A supervisor that stays waits for the next `up`, from wherever it comes."""
    with machines(2) as (a, b):
        code = CODE.search(a.zraft("cluster", "up", "--host", a.address))
        assert code is not None
        b.zraft("cluster", "join", code[0], "--host", b.address)
        services = [boot(a), boot(b)]
        done = b.json("cluster", "down")
        assert sorted(done["stopped"]) == ["n1", "n2"]
        assert (
            a.json(
                "node",
                "list",
            )["nodes"][0]["state"]
            == "down"
        )
        assert sorted(b.json("cluster", "up")["started"]) == ["n1", "n2"]
        assert [end(service, signal.SIGTERM) for service in services] == [LEFT, LEFT]
        a.zraft("cluster", "down", "--here")
        b.zraft("cluster", "down", "--here")


@pytest.mark.thorough
def test_a_failed_up_counts_no_node_of_a_silent_host_as_running() -> None:
    with machines(2) as (a, b):
        code = CODE.search(a.zraft("cluster", "up", "--host", a.address))
        b.zraft("cluster", "join", code[0], "--host", b.address)
        for one in (a, b):
            one.zraft("cluster", "down", "--here")
        (b.home / "default" / "n2" / "member.json").unlink()
        said = b.zraft("cluster", "up", expect=65)
        assert "n2 did not start; 0 of 2 nodes run" in said
        b.zraft("cluster", "down", "--here")


def test_a_supervisor_that_a_command_started_meanwhile_retires_too(host: Machine) -> None:
    """`host run` has made room, and finds the lock taken again when it becomes the supervisor."""
    pid = with_leader(host)
    words = [
        sys.executable,
        "-m",
        "zraft_supervisor",
        "--dir",
        str(cluster(host).directory),
        "--stay",
    ]
    service = serving(host, subprocess.Popen(words, env=host.environ))
    assert with_leader(host) == pid
    assert end(service, signal.SIGTERM) == LEFT
