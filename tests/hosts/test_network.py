"""The hosts and the network on which the other tests of this directory rely."""

import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack

import psutil
import pytest

from tests.hosts.network import Host, hosts
from zraft import clock

pytestmark = [pytest.mark.cluster, pytest.mark.needs("namespaces")]

PORT = 21_000


@pytest.fixture(scope="module")
def running() -> Iterator[list[Host]]:
    """Two hosts that all tests share."""
    with hosts(2) as made:
        yield made


@pytest.fixture
def pair(running: list[Host]) -> list[Host]:
    """Two hosts between which nothing is broken."""
    a, b = running
    a.way_to(b)
    b.way_to(a)
    return running


def datagram_socket(host: Host, stack: ExitStack) -> socket.socket:
    """Return a socket of the host that takes and sends single packets."""
    made = stack.enter_context(host.socket(socket.SOCK_DGRAM))
    made.bind((host.address, PORT))
    made.settimeout(0.5)
    return made


def arrive(source: socket.socket, target: socket.socket, count: int = 1) -> int:
    """Send packets and return how many of them arrive."""
    for number in range(count):
        source.sendto(bytes([number]), target.getsockname())
    came = 0
    try:
        while came < count:
            target.recv(1)
            came += 1
    except TimeoutError:
        pass
    return came


def took_ms(source: socket.socket, target: socket.socket) -> float:
    """Return how long a packet was under way."""
    begun_ns = clock.now_ns()
    assert arrive(source, target) == 1
    return (clock.now_ns() - begun_ns) / 1e6


@pytest.mark.slow
def test_each_direction_has_its_own_delay(pair: list[Host]) -> None:
    """A slow way there, and a quick one back; changed while the hosts talk."""
    a, b = pair
    with ExitStack() as stack:
        here, there = datagram_socket(a, stack), datagram_socket(b, stack)
        a.way_to(b, delay_ms=100)
        assert took_ms(here, there) >= 100
        assert min(took_ms(there, here) for _ in range(5)) < 50
        a.way_to(b)
        assert min(took_ms(here, there) for _ in range(5)) < 50


@pytest.mark.slow
def test_loss_takes_its_share_and_a_cut_everything(pair: list[Host]) -> None:
    """Both act in one direction only."""
    a, b = pair
    with ExitStack() as stack:
        here, there = datagram_socket(a, stack), datagram_socket(b, stack)
        a.way_to(b, loss=0.5)
        assert 20 < arrive(here, there, 100) < 80
        a.way_to(b, gate="drop")
        assert (arrive(here, there), arrive(there, here)) == (0, 1)


def test_a_firewall_refuses_connections_and_resets_those_that_exist(pair: list[Host]) -> None:
    """The host behind it lives, and its own packets still go out."""
    a, b = pair
    with b.socket() as listener, a.socket() as old, a.socket() as new:
        listener.bind((b.address, PORT))
        listener.listen()
        old.connect((b.address, PORT))
        served, _ = listener.accept()
        with served:
            old.sendall(b"?")
            assert served.recv(1) == b"?"
            b.firewall("reject")
            served.sendall(b"!")
            assert old.recv(1) == b"!"
            with pytest.raises(ConnectionResetError):
                old.recv(1)
            with pytest.raises(ConnectionRefusedError):
                new.connect((b.address, PORT))


def test_a_moved_host_is_at_its_new_address_alone(pair: list[Host]) -> None:
    """What is sent to the old address reaches nobody."""
    a, b = pair
    with ExitStack() as stack:
        here, there = datagram_socket(a, stack), datagram_socket(b, stack)
        old, new = b.address, "10.77.0.9"
        b.move(new)
        assert arrive(here, there) == 0
        moved = datagram_socket(b, stack)
        assert arrive(here, moved) == 1
        b.move(old)


@pytest.mark.slow
def test_power_off_ends_every_process_and_keeps_the_disk() -> None:
    """The host comes back with the same files, another boot id, and none of its processes."""
    with hosts(1) as (a,):
        boot_id = "cat /proc/sys/kernel/random/boot_id"
        first = a.run(boot_id)
        kept = a.directory / "state" / "kept"
        a.run(f"touch {kept}")
        with a.running("sleep 60") as process:
            a.power_off()
            assert process.wait() != 0
        a.power_on()
        assert "sleep" not in a.run("ps ax")
        assert kept.exists()
        assert a.run(boot_id) != first


@pytest.mark.thorough
def test_nothing_outlives_a_test_that_is_killed() -> None:
    """Neither processes nor namespaces: there is nobody left to remove them."""
    program = """if True:
        from tests.hosts.network import hosts
        with hosts(2) as made:
            for host in made:
                host.run("sh -c 'sleep 60 >/dev/null 2>&1 &'")
            print("ready", flush=True)
            input()
    """
    with subprocess.Popen(
        [sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as test:
        assert test.stdout is not None
        assert test.stdout.readline() == b"ready\n"
        family = psutil.Process(test.pid).children(recursive=True)
        test.kill()
    assert len(family) == 7, "the switch; for each host unshare, its first process, and sleep"
    assert psutil.wait_procs(family, timeout=10)[1] == []
