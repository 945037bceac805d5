"""Bad connections to the ports of a running cluster, and good keys in the wrong hands: nothing
comes of them."""

import contextlib
import select
import socket
from collections.abc import Iterator

import msgspec
import pytest
import zmq

from tests.cluster.bare_hosts import BareHost, bare_hosts
from tests.cluster.harness import LiveCluster, live_cluster, wait_until
from zraft import Client, clock
from zraft.cluster.control import Settings
from zraft.core.messages import AppendEntries, RequestVote
from zraft.core.model import Entries
from zraft.protocol import wire
from zraft.protocol.node import Accepted, Campaign, ChangeKeys, NewKey
from zraft.topology.addresses import ENDPOINT_KINDS, split_endpoint, tcp_endpoint
from zraft.topology.keys import KeyPair, new_key_pair, read_key_pair
from zraft.transport.probe import tcp_address
from zraft.transport.tcp import connect

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

RAW_CONNECTIONS = 1000  # of each kind
REFUSED_KEYS = 1000
BATCH = 50
PATIENCE_S = 10
# ZMTP 3.1 without keys: a greeting with the mechanism NULL, and a READY command
GREETING = b"\xff" + bytes(8) + b"\x7f\x03\x01NULL" + bytes(48)
READY = b"\x04\x19\x05READY\x0bSocket-Type\0\0\0\x06DEALER"
CALM: Settings = {  # a busy machine is no fault
    "timing": {"election_min_ms": 2000, "election_max_ms": 4000}
}


def forged_frame(live: LiveCluster) -> bytes:
    """Return what made a member end for good: a frame of another one's later life."""
    file = live.cluster.file
    vote = RequestVote(file.member_id("n2"), file.member_id("n1"), 1, False, 1, 0, 0)
    head = wire.FrameHead(
        lane=0, cluster=file.cluster_bytes, incarnation=(1 << 31) + 1, epoch=1, seq=1, heard=0
    )
    return wire.encode_message(vote, **head)


def send_raw(endpoint: str, data: bytes) -> None:
    """Send bytes to a port and wait until the other side hangs up."""
    plain = socket.create_connection(tcp_address(endpoint), PATIENCE_S)
    with plain, contextlib.suppress(ConnectionError):
        plain.sendall(data)
        while plain.recv(4096):
            pass


@contextlib.contextmanager
def dealer_to(
    context: zmq.Context[zmq.Socket[bytes]], endpoint: str, keys: KeyPair
) -> Iterator[zmq.Socket[bytes]]:
    """A DEALER that is connecting with these keys."""
    dealer = context.socket(zmq.DEALER)
    dealer.set(zmq.LINGER, 0)
    connect(dealer, endpoint, keys)
    try:
        yield dealer
    finally:
        dealer.close(0)


def send_with_wrong_keys(live: LiveCluster, ports: list[str], frame: bytes, refused: int) -> None:
    """Connect under unknown keys, and to a node of another key, until so many were refused."""
    context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
    with contextlib.ExitStack() as stack:
        for number in range(BATCH):
            port, stranger = ports[number % len(ports)], new_key_pair()
            wrong_node = f"{split_endpoint(port)[0]}/{stranger.public.hex()}"
            for endpoint in (port, wrong_node):
                stack.enter_context(dealer_to(context, endpoint, stranger)).send(frame)

        def done() -> bool | None:
            return live.status("n1").counters.get("gate.dropped.unknown_key", 0) >= refused or None

        wait_until(f"{refused} keys were refused", done, timeout_ms=20_000)
    context.destroy(linger=0)


def record(endpoint: str, keys: KeyPair, request: bytes) -> bytes:
    """Send a request through a wire that is tapped; return all that went to the node."""
    context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
    place, key = split_endpoint(endpoint)
    with socket.create_server(("127.0.0.1", 0)) as tap, contextlib.ExitStack() as stack:
        tapped = tcp_endpoint("127.0.0.1", tap.getsockname()[1], key)
        dealer = stack.enter_context(dealer_to(context, tapped, keys))
        dealer.send(request)
        near = stack.enter_context(tap.accept()[0])
        far = stack.enter_context(socket.create_connection(tcp_address(place), PATIENCE_S))
        recorded = b""
        while not dealer.poll(0):
            ready, _, _ = select.select([near, far], [], [], 0.01)
            for end in ready:
                data = end.recv(4096)
                if end is near:
                    recorded += data
                (far if end is near else near).sendall(data)
    context.destroy(linger=0)
    return recorded


def test_thousands_of_bad_connections_end_no_member_and_change_no_leader() -> None:
    """Forged, replayed, unencrypted and wrongly keyed ones, on all ports of a node."""
    with live_cluster(3, transport="tcp", settings=CALM) as live:
        file, keys = live.cluster.file, read_key_pair(live.directory)
        ports = [file.address("n1").endpoint(kind, file.key) for kind in ENDPOINT_KINDS]
        order = record(ports[0], keys, msgspec.json.encode(Campaign()))
        assert len(order) > 500
        before = live.converged()  # the recorded order may have deposed a leader
        leader = live.leader()
        forged = forged_frame(live)
        plain = GREETING + READY + b"\0" + bytes([len(forged)]) + forged

        for _ in range(RAW_CONNECTIONS // len(ports)):
            for port in ports:
                send_raw(port, plain)
                send_raw(port, order)

        for refused in range(0, REFUSED_KEYS, BATCH):
            send_with_wrong_keys(live, ports, forged, refused + BATCH)

        after = live.converged()
        assert live.leader() == leader
        for name, status in after.items():
            assert (status.pid, status.term) == (before[name].pid, before[name].term), name
        assert not [name for name in after["n1"].counters if name.startswith("ctl.dropped")]
        with Client(live.cluster.name, environ=live.environ) as client:
            began_ms = clock.now_ms()
            client.kv.put("a", "1")
            assert clock.now_ms() - began_ms < 5_000


def test_a_key_cannot_impersonate_another_member() -> None:
    """As n3, a client, an administrator and the host of n2 try to end n1, to depose its leader, and
    to draw its messages to themselves. No member ends, no term passes, and n3 is where it was."""
    with bare_hosts() as hosts:
        for _ in range(2):
            hosts.join(hosts.make())
        hosts.wait_for_voters("n1", "n2", "n3")
        first, second, third = hosts.hosts
        guests = {role: new_key_pair() for role in ("admin", "client", "reader")}
        grants = [NewKey(key=k.public.hex(), role=role, label=role) for role, k in guests.items()]
        assert isinstance(hosts.leader().ask(ChangeKeys(add=grants)), Accepted)
        keys = [second.keys, *guests.values()]
        before = {host.name: host.status() for host in hosts.hosts}
        frames = as_another_member(third, first)

        context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        with contextlib.ExitStack() as stack:
            for pair in keys:
                peer_port = first.address.endpoint("peer", first.file.key)
                forger = stack.enter_context(dealer_to(context, peer_port, pair))
                for frame in frames:
                    forger.send(frame)
            dropped = len(keys) * len(frames)
            wait_until(
                "all were dropped",
                lambda: first.status().counters["peer.dropped_key"] >= dropped or None,
                timeout_ms=20_000,
            )
        context.destroy(linger=0)

        assert first.status().counters["peer.dropped_key"] == dropped
        third.kill()
        third.start()  # had n1 believed in a later life of it, it would end now
        wait_until("n3 follows", lambda: third.status().leader, timeout_ms=20_000)
        assert hosts.addresses(first)["n3"] == str(third.address)
        for host in (first, second):
            now = host.status()
            assert (now.pid, now.term) == (before[host.name].pid, before[host.name].term)


def as_another_member(member: BareHost, dst: BareHost) -> list[bytes]:
    """Return frames to `dst` that would do harm if `member` had sent them."""
    src, me = (int(host.file.members[0].member_id, 16) for host in (member, dst))
    head = wire.FrameHead(
        lane=0,
        cluster=member.file.cluster_bytes,
        incarnation=(1 << 31) + 1,
        epoch=wire.first_epoch(1),
        seq=1,
        heard=0,
    )
    term = 1 << 20
    address = str(member.address._replace(first_port=31_000)).encode()
    return [
        wire.encode_message(AppendEntries(src, me, term, 0, 0, 0, 1, Entries(1, [], [])), **head),
        wire.encode_message(RequestVote(src, me, term, False, term, term, term), **head),
        wire.encode_rejected(wire.Rejected(src, me, wire.REJECTED_ROLLED_BACK, 1 << 30), **head),
        wire.encode_here(wire.Here(src, me, address, 1 << 30), **head),
    ]
