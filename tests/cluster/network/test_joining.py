"""From one machine to three, as the guide tells it; interrupted, repeated, and done wrong."""

import re
import signal
import socket
import stat
import subprocess

import pytest

from tests.cluster.machines import CODE, PROGRAM, Machine, machines
from zraft import clock
from zraft.protocol.node import GetKnown
from zraft.topology.keys import read_key_pair
from zraft.topology.paths import read_cluster
from zraft.transport.control import ControlSockets

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def up(host: Machine) -> str:
    """Create a cluster for others to join; return the code that was printed."""
    out = host.zraft("cluster", "up", "--host", host.address, "--http", "off")
    found = CODE.search(out)
    assert found is not None, out
    return found[0]


def voters(host: Machine) -> list[str]:
    """Return who votes, as this host sees it."""
    return list(host.json("cluster", "status")["configuration"]["voters"])


@pytest.mark.thorough
def test_three_commands_make_a_cluster_of_three_hosts() -> None:
    """In less than ten seconds, with the words of the guide; it survives the loss of a host."""
    with machines(3) as (a, b, c):
        began_ms = clock.now_ms()
        first = a.zraft("cluster", "up", "--host", a.address)
        up_ms = clock.now_ms() - began_ms
        found = CODE.search(first)
        assert found is not None, first
        second = b.zraft("cluster", "join", found[0], "--host", b.address)
        third = c.zraft("cluster", "join", found[0], "--host", c.address)
        took_ms = clock.now_ms() - began_ms
        assert re.fullmatch(
            rf'Created cluster "default" \(1 node on {a.address}, encrypted, tcp 21000–21004\)\n'
            r"  ✓ n1 pid \d+   ✓ leader n1 elected in term 1 \(\d+ms\)\n"
            r"One node survives no failure\. On two more machines, within the hour:\n"
            rf"  echo zr1:{a.address}:21000:\S+ \| zraft -C default cluster join -\n",
            first,
        )
        assert re.fullmatch(
            rf"  ✓ {b.address} reaches itself and n1"
            r"   ✓ n2 joined, caught up \d+ entries in \S+, votes\n"
            r"2 voters: both are needed until a third joins\n",
            second,
        )
        assert re.fullmatch(
            rf"  ✓ {c.address} reaches itself, n1 and n2"
            r"   ✓ n3 joined, caught up \d+ entries in \S+, votes\n"
            r"3 voters: one may fail\n",
            third,
        )
        assert took_ms < max(10_000, 8 * up_ms), "the machine may be busy; then all of it is slow"
        c.zraft("kv", "put", "hello", "world")
        assert b.zraft("kv", "get", "hello") == "world\n"
        a.zraft("node", "kill", "leader", "--wait")
        assert c.zraft("kv", "get", "hello") == "world\n"


@pytest.mark.thorough
def test_a_join_that_is_killed_goes_on_with_the_same_command() -> None:
    """Whenever it ends, the log never gets two members for one host."""
    with machines(2) as (a, b):
        code = up(a)
        for after_ms in (300, 600, 900, 1200, 1500):
            with b.start("cluster", "join", code, "--host", b.address) as process:
                clock.pause(after_ms)
                process.send_signal(signal.SIGKILL)
        b.zraft("cluster", "join", code, "--host", b.address)
        assert voters(a) == ["n1", "n2"]
        out = b.zraft("cluster", "join", code)
        assert "is a member already" in out


def test_mistakes_are_refused_before_anything_changes() -> None:
    """Each with the way out."""
    with machines(2, in_process=True) as (a, b):
        code = up(a)
        up(b)
        told = b.zraft("cluster", "join", code, "--host", b.address, expect=2)
        assert "this machine holds another cluster of 1 node" in told
        assert "zraft -C default cluster down --purge" in told
        b.zraft("cluster", "down", "--purge", "--yes")
        told = b.zraft("cluster", "join", code, "--host", "192.0.2.1", expect=2)
        assert "is not an address of this machine" in told
        assert voters(a) == ["n1"]


@pytest.mark.thorough
def test_a_laptop_gets_a_key_and_loses_it() -> None:
    """It reads and writes, and does nothing else; revoked, it is out at once."""
    with machines(2) as (a, laptop):
        a.in_process = True
        up(a)
        (a.home.parent / "prod.zraft").write_text(a.zraft("key", "add", "laptop"))
        assert laptop.zraft("cluster", "use", "prod.zraft") == "prod: 1 host, role client\n"
        laptop.zraft("kv", "put", "hello", "world", "-C", "prod")
        assert laptop.zraft("kv", "get", "hello", "-C", "prod") == "world\n"
        laptop.zraft("node", "kill", "leader", "-C", "prod", expect=2)
        refusal = laptop.zraft("cluster", "down", "-C", "prod", expect=2)
        assert "its role is client" in refusal
        assert "was not running" not in refusal
        assert laptop.json("cluster", "status", "-C", "prod")["nodes"][0]["note"] == ""
        assert "laptop" in a.zraft("key", "list")
        a.zraft("key", "revoke", "laptop")
        laptop.zraft("kv", "get", "hello", "-C", "prod", "--timeout", "2s", expect=6)


@pytest.mark.thorough
def test_a_cluster_of_one_machine_is_taken_along() -> None:
    """After a full stop it has an address, and everything that was written before."""
    with machines(2) as (a, b):
        a.zraft("cluster", "up", "-n", "3")
        a.zraft("kv", "put", "hello", "world")
        a.zraft("cluster", "down")
        out = a.zraft("cluster", "up", "--host", a.address)
        assert f"n1 n2 n3 now listen on {a.address}, encrypted" in out
        found = CODE.search(out)
        assert found is not None
        b.zraft("cluster", "join", found[0], "--host", b.address)
        assert voters(b) == ["n1", "n2", "n3", "n4"]
        assert b.zraft("kv", "get", "hello") == "world\n"


def test_the_file_of_a_key_is_closed_to_others() -> None:
    """The shell opens it for everybody; whoever reads it has the access."""
    with machines(1, in_process=True) as (a,):
        up(a)
        file = a.home.parent / "prod.zraft"
        command = f"umask 022; exec {PROGRAM} key add laptop > {file}"
        subprocess.run(["sh", "-c", command], env=a.environ, check=True, capture_output=True)
        assert stat.S_IMODE(file.stat().st_mode) == 0o600


def test_a_host_behind_nat_listens_at_another_address(port: int) -> None:
    """Others still hear of the one that leads there."""
    with machines(1, in_process=True) as (a,):
        a.zraft("cluster", "up", "--host", f"{a.address}:{port}", "--listen", "0.0.0.0")
        file = read_cluster(a.home / "default")
        assert (file.host, file.listen) == (a.address, "0.0.0.0")
        for used in (file.base_port, file.address("n1").port("client")):
            socket.create_connection(("127.0.0.1", used), timeout=5).close()
        a.zraft("kv", "put", "hello", "world")


@pytest.mark.thorough
def test_a_host_gets_a_new_key_and_the_old_one_is_refused() -> None:
    """On the leader's host, too; interrupted, the same command goes on."""
    with machines(3, in_process=True) as (a, b, c):
        code = up(a)
        for host in (b, c):
            host.zraft("cluster", "join", code, "--host", host.address)
        old = read_key_pair(a.home / "default")
        for after_ms in (500, 1000, 2000):
            with a.start("host", "rekey") as process:
                clock.pause(after_ms)
                process.send_signal(signal.SIGKILL)
        with a.start("host", "rekey") as process:
            out, err = process.communicate(timeout=60)
        assert process.returncode == 0, err
        assert b"n1 restarted with the key" in out
        assert b"delete older images and copies of this host" in err
        assert read_key_pair(a.home / "default") != old
        b.zraft("cluster", "wait", "--for", "up=3", "--for", "converged")
        endpoint = (
            read_cluster(b.home / "default")
            .address("n2")
            .endpoint("ctl", read_key_pair(b.home / "default").public.hex())
        )
        with ControlSockets(keys=old) as sockets:
            assert sockets.ask_nodes({"n2": endpoint}, GetKnown(), 1_000) == {"n2": None}
        listed = b.zraft("key", "list")
        assert str(a.json("key", "list")["keys"][0]["key"])[:16] in listed
        a.zraft("kv", "put", "hello", "world")
