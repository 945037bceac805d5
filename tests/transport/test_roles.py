"""What each role may do at a node's client and control sockets over tcp."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, cast

import msgspec
import pytest
import zmq

from zraft import clock
from zraft.faults.links import LinkFaultSet
from zraft.node.admin.control import AdminHandlers, Control
from zraft.node.admin.faults import LinkFaults
from zraft.node.admin.node_faults import NodeFaults
from zraft.node.clients import ClientSockets
from zraft.node.server.ports import RequestBatch
from zraft.node.server.server import Server
from zraft.protocol import wire
from zraft.protocol.client import Consistency, Flag, Request
from zraft.protocol.node import (
    ControlDone,
    ControlFailure,
    GetRights,
    Introduce,
    NodeReply,
    NodeRequest,
    Stop,
    Whoami,
    WhoamiReply,
)
from zraft.topology.addresses import KnownMembers
from zraft.topology.keys import KeyPair, Role, new_key_pair
from zraft.transport.gate import Credentials, ZapHandler
from zraft.transport.poller import Poller
from zraft.transport.reports import InvalidFrameCounter

if TYPE_CHECKING:
    from tests.transport.conftest import Net

CLUSTER = b"cluster8"
WRITE = Request(1, 0, 0, 0, 1000, Consistency.WRITE, 0, b"w")
READ = Request(2, 0, 0, 0, 1000, Consistency.STALE, 0, b"r")
ME = WhoamiReply(
    version="1",
    control_version=1,
    cluster="c",
    cluster_id="0",
    name="n1",
    member_id="1",
    incarnation=1,
    pid=1,
)


class Door:
    """A node's client socket and its control socket for other hosts, on two ports."""

    def __init__(self, net: Net) -> None:
        """Bind both."""
        net.use_tcp()
        self.net = net
        self.context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        self.poller = Poller(sweep_ms=1 << 40)  # a sweep would hide a lost signal
        self.garbage = InvalidFrameCounter(lambda _event, /, **_fields: None)
        self.zap = ZapHandler(
            self.context, net.keys, lambda reason: self.garbage.count("gate", reason)
        )
        trust = Credentials(net.keys.hosts[1], net.keys)
        self.clients = ClientSockets(
            self.context,
            self.poller,
            cluster=CLUSTER,
            endpoint_of=lambda _member: None,
            garbage=self.garbage,
            links=LinkFaultSet(),
            trust=trust,
        )
        self.control = Control(
            cast("AdminHandlers", None),
            whoami=ME,
            server=cast("Server", None),
            faults=cast("LinkFaults", None),
            node_faults=cast("NodeFaults", None),
            member_id=lambda _name: 0,
            garbage=self.garbage,
            watch=lambda _mode, _for_ms, _folds: None,
            trust=trust,
        )
        self.clients.bind(net.endpoints[1])
        net.endpoints[2] = net.endpoints[2].replace(
            net.keys.key_of(2).hex(), net.keys.key_of(1).hex()
        )
        self.control.bind(self.context, self.poller, net.endpoints[2])
        self.batches: list[RequestBatch] = []
        net.turns.append(self.turn)

    def turn(self) -> None:
        """Do what a loop does."""
        self.zap.answer()
        ready = dict(self.poller.poll(1))
        self.control.run(ready)
        self.clients.on_ready(ready)
        self.batches += self.clients.receive()

    def owner(self, role: Role) -> KeyPair:
        """Return a new key of that role."""
        pair = new_key_pair()
        self.net.keys.roles[pair.public] = role
        return pair

    def ask(self, keys: KeyPair, request: NodeRequest) -> NodeReply:
        """Send a request to the control socket."""
        dealer = self.net.dealer(2, keys)
        dealer.send(msgspec.json.encode(request))
        self.net.run(lambda: bool(dealer.poll(0)))
        reply: NodeReply = msgspec.json.decode(dealer.recv(), type=NodeReply)
        return reply

    def close(self) -> None:
        """Close everything."""
        self.clients.close()
        self.control.close()
        self.zap.close()
        self.context.destroy(linger=0)


@pytest.fixture
def door(net: Net) -> Iterator[Door]:
    """A door, closed afterwards."""
    found = Door(net)
    yield found
    found.close()


@pytest.mark.parametrize("role", [Role.HOST, Role.ADMIN, Role.CLIENT, Role.READER])
def test_only_readers_may_not_write(door: Door, role: Role) -> None:
    """Their writes are marked, and the node refuses what is marked; reads pass as they are."""
    door.net.dealer(1, door.owner(role)).send(wire.encode_requests(CLUSTER, [WRITE, READ]))
    door.net.run(lambda: bool(door.batches))
    write, read = door.batches[0].requests
    assert read == READ
    assert write.flags == (Flag.FORBIDDEN if role is Role.READER else 0)


def test_a_join_key_gives_no_client_access(door: Door) -> None:
    """Such a key opens nothing but what is made for joining."""
    door.net.dealer(1, door.owner(Role.JOIN)).send(wire.encode_requests(CLUSTER, [READ]))
    door.net.run(lambda: door.garbage.counters() == {"client.dropped.key": 1})
    assert door.batches == []


def test_hosts_and_administrators_may_give_orders(door: Door) -> None:
    """Everybody else is told what is missing; clients may still ask how the node is."""
    for role in (Role.HOST, Role.ADMIN):
        assert door.ask(door.owner(role), Stop()) == ControlDone("stopping")
    for role in (Role.HOST, Role.ADMIN, Role.CLIENT, Role.READER):
        assert door.ask(door.owner(role), Whoami()) == ME
    for role, request in (
        (Role.CLIENT, Stop()),
        (Role.READER, Stop()),
        (Role.CLIENT, GetRights()),  # the answer has the hashes of passwords
        (Role.JOIN, Stop()),
        (Role.JOIN, Whoami()),
    ):
        refused = door.ask(door.owner(role), request)
        assert isinstance(refused, ControlFailure)
        assert (refused.exit_code, role in refused.why) == (2, True)


@pytest.mark.parametrize("role", [Role.HOST, Role.ADMIN])
def test_no_other_machine_may_supply_the_keys_of_members(door, role):
    known = KnownMembers(cluster_id=ME.cluster_id, index=99, members=[])
    refused = door.ask(door.owner(role), Introduce(known))
    assert "only from its own machine" in refused.message


def test_a_revoked_key_is_out_although_its_connection_stands(door: Door) -> None:
    """The next request on it is the first one that is refused."""
    owner = door.owner(Role.ADMIN)
    client, operator = door.net.dealer(1, owner), door.net.dealer(2, owner)
    client.send(wire.encode_requests(CLUSTER, [WRITE]))
    door.net.run(lambda: bool(door.batches))
    operator.send(msgspec.json.encode(Whoami()))
    door.net.run(lambda: bool(operator.poll(0)))
    operator.recv()
    door.net.keys.revoked.add(owner.public)
    began_ms = clock.now_ms()
    client.send(wire.encode_requests(CLUSTER, [WRITE]))
    operator.send(msgspec.json.encode(Whoami()))
    door.net.run(lambda: len(door.garbage.counters()) == 2)
    assert door.garbage.counters() == {"client.dropped.key": 1, "ctl.dropped.key": 1}
    assert clock.now_ms() - began_ms < 1000
    assert len(door.batches) == 1
