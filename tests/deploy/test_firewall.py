"""The nftables rule, on hosts that have nothing else between them."""

import re
import socket
from pathlib import Path

import pytest

from tests.hosts.network import Host, hosts
from zraft.topology.addresses import ENDPOINT_KINDS, FIRST_PORT, WEB_PORT, NodeAddress

pytestmark = [pytest.mark.slow, pytest.mark.needs("namespaces", "nft")]

RULES = Path(__file__).parents[2] / "configs" / "deploy" / "zraft.nft"


def reaches(source: Host, target: Host, port: int) -> bool:
    """Return whether a connection is made. Raises ConnectionRefusedError if it is refused."""
    with target.socket() as listener, source.socket() as caller:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind((target.address, port))
        listener.listen()
        caller.settimeout(0.5)
        try:
            caller.connect((target.address, port))
        except TimeoutError:
            return False
        return True


def test_hosts_reach_all_ports_clients_two_and_others_none(tmp_path: Path) -> None:
    """What is not let in gets no answer: a refused connection would look like a dead node."""
    node = NodeAddress("", FIRST_PORT, 0)
    ports = [FIRST_PORT, *map(node.port, ENDPOINT_KINDS), FIRST_PORT + WEB_PORT]
    with hosts(4) as (server, other, client, stranger):
        addresses = {"hosts": f"{server.address}, {other.address}", "clients": client.address}
        rules = RULES.read_text()
        for name, elements in addresses.items():
            rules, count = re.subn(
                rf"(set {name} {{[^}}]*elements = {{)[^}}]*", rf"\1 {elements} ", rules
            )
            assert count == 1
        file = tmp_path / "zraft.nft"
        file.write_text(rules)
        for _ in range(2):  # it can be loaded again
            server.run(f"nft -f {file}")
        assert [port for port in ports if reaches(server, server, port)] == ports
        assert [port for port in ports if reaches(other, server, port)] == ports
        for_clients = [node.port("ctl"), node.port("client")]
        assert [port for port in ports if reaches(client, server, port)] == for_clients
        assert [port for port in ports if reaches(stranger, server, port)] == []
        assert reaches(stranger, server, FIRST_PORT + WEB_PORT + 1)
        server.run(f"nft add element inet zraft monitors {{ {stranger.address} }}")
        assert reaches(stranger, server, FIRST_PORT + WEB_PORT)
        assert not reaches(stranger, server, node.port("client"))
