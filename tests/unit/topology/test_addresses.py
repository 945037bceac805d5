"""Where nodes are: what stands in the log must be something that a socket can connect to."""

from pathlib import Path

import msgspec
import pytest
import zmq

from zraft.errors import ControlError, Unavailable
from zraft.topology.addresses import KNOWN_FILE, KnownMember, KnownMembers, NodeAddress, read_known
from zraft.topology.keys import new_key_pair
from zraft.transport.tcp import connect

KEY = "ab" * 32


@pytest.mark.parametrize("text", ["10.0.0.1:21000/0", "[fd00::1]:21000/23", "127.0.0.1:65531/0"])
def test_an_address_comes_back_as_it_was_and_can_be_connected_to(text: str) -> None:
    """libzmq refuses some endpoints, which would end every node that reads the log."""
    address = NodeAddress.parse(text)
    assert str(address) == text
    with zmq.Context() as context, context.socket(zmq.DEALER) as dealer:
        dealer.set(zmq.LINGER, 0)
        dealer.connect(address.endpoint("bulk", ""))


@pytest.mark.parametrize(
    "text",
    [
        "",
        "10.0.0.1",
        "10.0.0.1:21000",
        "*:21000/0",
        "-:21000/0",
        "host..example:21000/0",
        "10.0.0.300:21000/0",
        "10.0.0.1 x:21000/0",
        "0.0.0.0:21000/0",
        "[::]:21000/0",
        "224.0.0.1:21000/0",
        "[fe80::1%eth0]:21000/0",
        "10.0.0.1:0/0",
        "10.0.0.1:65532/0",
        "10.0.0.1:21000/-1",
    ],
)
def test_what_no_socket_can_connect_to_is_no_address(text: str) -> None:
    """The log takes nothing that would be useless to the others."""
    with pytest.raises(ControlError, match="not the address of a node"):
        NodeAddress.parse(text)


def test_an_address_may_have_a_name() -> None:
    """The log keeps it. What connects gets a number: libzmq must never look up a name."""
    address = NodeAddress.parse("DB1.example.net:21000/0")
    assert str(address) == "db1.example.net:21000/0"
    assert address.at({"db1.example.net": "fd00::1"}).endpoint("ctl", "") == "tcp://[fd00::1]:21001"
    assert address.at({}) == address
    with (
        zmq.Context() as context,
        context.socket(zmq.DEALER) as dealer,
        pytest.raises(Unavailable, match="cannot resolve"),
    ):
        connect(dealer, address.endpoint("ctl", KEY), new_key_pair())


@pytest.mark.parametrize(
    "damage", [{"member_id": "x"}, {"key": "zz"}, {"key": KEY[:-1]}, {"name": None}]
)
def test_a_damaged_known_file_is_none(damage: dict[str, object], tmp_path: Path) -> None:
    """It is a cache: nothing in it may stop a node."""
    member = KnownMember("n1", f"{1:016x}", "10.0.0.1:21000/0", KEY)
    known = KnownMembers(cluster_id="c", index=1, members=[member])
    (tmp_path / KNOWN_FILE).write_bytes(msgspec.json.encode(known))
    assert read_known(tmp_path) == known
    document = msgspec.to_builtins(known)
    document["members"][0] |= damage
    (tmp_path / KNOWN_FILE).write_bytes(msgspec.json.encode(document))
    assert read_known(tmp_path) is None
