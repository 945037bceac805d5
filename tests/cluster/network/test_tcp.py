"""A cluster over tcp on loopback: it serves, fails over, comes back to its ports, and says who has
them when they are taken."""

import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from examples.inventory import Inventory
from tests.cluster.harness import STEADY, LiveCluster, live_cluster, wait_until
from zraft import Client
from zraft.cluster.connect.contexts import use_access
from zraft.cluster.provision.keyring import add_key
from zraft.errors import EXIT_LOCKED, RequestError, SupervisorError
from zraft.protocol.node import Whoami
from zraft.topology.addresses import ENDPOINT_KINDS
from zraft.topology.keys import KEY_FILE, new_key_pair, read_key_pair, write_key_pair
from zraft.transport.control import ControlSockets

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

ROOT = Path(__file__).parents[3]


def ports(live: LiveCluster) -> list[int]:
    """Return the tcp ports of all nodes, from the cluster file."""
    file = live.cluster.file
    return [file.address(name).port(kind) for name in file.names for kind in ENDPOINT_KINDS]


def listens_only_on_loopback(port: int) -> bool:
    """Tell from the kernel's table of tcp sockets where a port is bound."""
    addresses = set()
    for table in ("/proc/net/tcp", "/proc/net/tcp6"):
        with open(table) as lines:
            for line in list(lines)[1:]:
                fields = line.split()
                address, _, number = fields[1].rpartition(":")
                if int(number, 16) == port and fields[3] == "0A":
                    addresses.add(address)
    # Other tests may have the same port at their own loopback addresses.
    loopback = {one for one in addresses if len(one) == 8 and one.endswith("7F")}  # 127.*
    return "0100007F" in addresses and addresses == loopback


@pytest.mark.thorough
@pytest.mark.needs("linux")
def test_a_tcp_cluster_serves_fails_over_and_comes_back_to_its_ports() -> None:
    """Writes survive kill -9 of the leader and of all; the ports are below the ephemeral range."""
    with live_cluster(3, settings=STEADY, transport="tcp") as live:
        used = ports(live)
        assert len(set(used)) == 12
        assert all(21_000 <= port < 32_768 for port in used)
        assert all(listens_only_on_loopback(port) for port in used)
        with Client(live.cluster.name, environ=live.environ) as client:
            client.kv.put("a", "1")
            live.cluster.act("kill", [live.leader()])
            client.once().kv.put("b", "2", timeout=10)  # may still go to the dead node
        live.cluster.act("kill", live.names)
        live.bring_up()
        live.converged()
        assert ports(live) == used
        with Client(live.cluster.name, environ=live.environ) as client:
            assert [client.kv.get("a"), client.kv.get("b")] == [b"1", b"2"]


@pytest.mark.thorough
def test_a_port_in_use_is_named_with_exit_code_75() -> None:
    """A recorded port that another program has taken meanwhile is an error that says which."""
    with live_cluster(1, transport="tcp") as live:
        port = ports(live)[2]
        live.cluster.down()
        with socket.socket() as squatter:
            squatter.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            squatter.bind(("127.0.0.1", port))
            squatter.listen()
            with pytest.raises(SupervisorError) as caught:
                live.bring_up(timeout_ms=15_000)
        assert caught.value.exit_code == EXIT_LOCKED
        assert str(port) in str(caught.value)
        live.bring_up()


@pytest.mark.thorough
def test_a_cluster_from_before_there_were_keys_gets_them_at_its_next_start() -> None:
    """It moves to other ports and keeps its data."""
    with live_cluster(1, transport="tcp") as live:
        with Client(live.cluster.name, environ=live.environ) as client:
            client.kv.put("a", "1")
        path, old_port = live.directory / "cluster.toml", 31_900
        text = path.read_text()
        lines = [line for line in text.splitlines() if not line.startswith(("host =", "key ="))]
        before = "\n".join(lines).replace(str(live.cluster.file.base_port), str(old_port), 1)
        live.cluster.down()
        path.write_text(before)
        (live.directory / KEY_FILE).unlink()
        live.bring_up()
        file = live.cluster.reload()
        assert file.key == read_key_pair(live.directory).public.hex()
        assert file.base_port != old_port
        with Client(live.cluster.name, environ=live.environ) as client:
            assert client.kv.get("a") == b"1"


@pytest.fixture(scope="module")
def live() -> Iterator[LiveCluster]:
    """One node, with a class beside its store."""
    machine = {"objects": "examples.inventory:Inventory", "directory": str(ROOT)}
    with live_cluster(1, settings={**STEADY, "machine": machine}, transport="tcp") as shared:
        yield shared


def test_nodes_take_orders_over_tcp_from_the_key_of_their_host_only(live: LiveCluster) -> None:
    """The same requests as on ipc; without the right key there is no connection at all."""
    file = live.cluster.file
    endpoint = file.address("n1").endpoint("ctl", file.key)
    with ControlSockets(live.directory) as sockets:
        reply = sockets.ask_nodes({"n1": endpoint}, Whoami(), 5_000)["n1"]
    assert reply == live.cluster.whoami("n1")
    stranger = live.home / "stranger"
    stranger.mkdir(mode=0o700)
    write_key_pair(stranger, new_key_pair())

    def refusals() -> int | None:
        """Silence alone proves nothing: a slow node may not have seen the key yet."""
        with ControlSockets(stranger) as sockets:
            assert sockets.ask_nodes({"n1": endpoint}, Whoami(), 300) == {"n1": None}
        return live.status("n1").counters.get("gate.dropped.unknown_key") or None

    wait_until("the node has refused the key", refusals, timeout_ms=60_000)


def test_the_key_of_a_reader_may_watch_a_query_and_run_no_command(live: LiveCluster) -> None:
    """The reader has a home of its own, without the key of the host."""
    environ = {**live.environ, "ZRAFT_HOME": str(live.home.parent / "reader")}
    use_access("seen", add_key(live.cluster, "viewer", "reader", 60_000), environ)
    with (
        Client(live.cluster.name, environ=live.environ, timeout=60) as writer,
        Client("seen", environ=environ, timeout=60) as reader,
    ):
        writer.proxy(Inventory).add("apple", 1)
        counts = reader.watch(Inventory, within=60).count("apple")
        assert next(counts) == 1
        with pytest.raises(RequestError, match="may only read"):
            reader.proxy(Inventory).add("apple", 5)
        writer.proxy(Inventory).add("apple", 1)
        assert next(counts) == 2
