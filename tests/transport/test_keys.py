"""Over tcp, a node listens to the members themselves, each under the key of its own host."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

import pytest
import zmq

from zraft.errors import ConfigError
from zraft.protocol.entries import MAX_FRAME_BYTES
from zraft.topology.addresses import split_endpoint
from zraft.topology.keys import KeyPair, Role, new_key_pair
from zraft.transport.tcp import connect

if TYPE_CHECKING:
    from tests.transport.conftest import Net

HUGE = (1 << 31) + 1


def key_with(net: Net, role: Role | None) -> KeyPair:
    """Return a new key pair that the nodes know by this role, or not at all."""
    pair = new_key_pair()
    if role is not None:
        net.keys.roles[pair.public] = role
    return pair


@pytest.mark.parametrize("role", [Role.HOST, Role.ADMIN, Role.CLIENT, Role.READER, Role.JOIN])
def test_no_host_may_send_for_a_member_of_another_host(
    net: Net, encode: Callable[..., bytes], role: Role
) -> None:
    """One forged frame of a later life would make a member end for good: nothing comes of it."""
    net.use_tcp()
    first, second = net.pair()
    forger = net.dealer(1, key_with(net, role))
    forger.send(encode(incarnation=HUGE))
    net.run(lambda: first.drops == {"dropped_key": 1})
    assert first.sockets.incarnation(2) <= 1
    second.vote(1, 7)
    net.run(lambda: first.numbers(2) == [7])
    first.vote(2, 8)
    net.run(lambda: second.numbers(1) == [8])
    assert first.counters.get("rejected_sent", 0) == 0


def test_a_peer_that_takes_the_connection_id_of_a_member_gets_nothing_from_it(
    net: Net, encode: Callable[..., bytes]
) -> None:
    """Clients choose such ids themselves: only the key of each message counts."""
    net.use_tcp()
    first = net.node(1)
    member = net.dealer(1, net.keys.hosts[2])
    member.set(zmq.ROUTING_ID, b"the same")
    connect(member, net.endpoints[1], net.keys.hosts[2])
    member.send(encode())
    member.send(encode(seq=(1 << 32) + 1))
    net.run(lambda: len(first.inbox) == 2)
    member.close(0)
    forger = net.stranger(zmq.DEALER)
    forger.set(zmq.ROUTING_ID, b"the same")
    connect(forger, net.endpoints[1], key_with(net, Role.CLIENT))
    forger.send(encode(incarnation=HUGE))
    net.run(lambda: first.drops == {"dropped_key": 1})


@pytest.mark.slow
def test_an_unknown_key_gets_in_as_soon_as_it_is_known(
    net: Net, encode: Callable[..., bytes]
) -> None:
    """A host that joined a moment ago tries again until the news have arrived."""
    net.use_tcp()
    first = net.node(1)
    del net.keys.roles[net.keys.key_of(2)]
    member = net.dealer(1, net.keys.hosts[2])
    member.send(encode())
    net.run(lambda: len(first.refused) > 2)
    assert {*first.refused} == {"unknown_key"}
    net.keys.roles[net.keys.key_of(2)] = Role.HOST
    net.run(lambda: len(first.inbox) == 1)


def test_a_revoked_key_is_refused_permanently(net: Net, encode: Callable[..., bytes]) -> None:
    """Its owner is told so once, and does not come again."""
    net.use_tcp()
    first = net.node(1)
    net.keys.revoked.add(net.keys.key_of(2))
    net.dealer(1, net.keys.hosts[2]).send(encode())
    net.run(lambda: first.refused == ["revoked_key"])
    later = net.dealer(1, net.keys.hosts[1])
    later.send(encode(incarnation=HUGE))
    net.run(lambda: first.drops == {"dropped_key": 1})
    assert first.refused == ["revoked_key"]


def test_there_is_no_tcp_without_keys(net: Net, encode: Callable[..., bytes]) -> None:
    """A plain socket is never heard, and zraft itself does not even connect."""
    net.use_tcp()
    first, second = net.pair()
    plain = net.stranger(zmq.DEALER)
    plain.connect(split_endpoint(net.endpoints[1])[0])
    plain.send(encode(incarnation=HUGE))
    second.vote(1, 7)
    net.run(lambda: first.numbers(2) == [7])
    assert first.drops == {}
    for endpoint, keys in (
        (net.endpoints[1], None),
        (split_endpoint(net.endpoints[1])[0], net.keys.hosts[2]),
    ):
        with pytest.raises(ConfigError, match="without keys") as caught:
            connect(net.stranger(zmq.DEALER), endpoint, keys)
        assert "/" not in caught.value.what.removeprefix("tcp://")


def test_encryption_makes_no_frame_too_large(net: Net) -> None:
    """libzmq measures frames as they travel: the largest one that ipc takes must pass here, too."""
    net.use_tcp()
    first = net.node(1)
    member = net.dealer(1, net.keys.hosts[2])
    member.send(bytes(MAX_FRAME_BYTES))
    net.run(lambda: first.drops == {"dropped_garbage": 1})
    member.send(bytes(MAX_FRAME_BYTES + 1))
    member.send(b"after it")
    net.run(lambda: first.drops == {"dropped_garbage": 2})


@pytest.mark.needs("ipv6")
def test_addresses_of_ipv6_work(net: Net, encode: Callable[..., bytes]) -> None:
    """They stand in brackets, as everywhere."""
    net.use_tcp()
    net.endpoints = {me: e.replace("127.0.0.1", "[::1]") for me, e in net.endpoints.items()}
    first, second = net.pair()
    second.vote(1, 7)
    first.vote(2, 8)
    net.run(lambda: first.numbers(2) == [7] and second.numbers(1) == [8])
