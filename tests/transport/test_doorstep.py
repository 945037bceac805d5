"""A new host before it has joined: others reach it under its key, and it reaches itself."""

import contextlib
import os
import socket
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
import zmq

from tests.support.cluster_files import tcp_cluster_file
from zraft.cluster.provision import join_listener
from zraft.cluster.provision.join_listener import JoinListener
from zraft.config import Config, Replication, to_recorded
from zraft.errors import ControlError
from zraft.protocol.supervisor import AskToJoin, JoinOffer
from zraft.topology.addresses import KnownMembers, NodeAddress
from zraft.topology.hostnames import update_cached_ips
from zraft.topology.keys import KeyPair, new_key_pair
from zraft.transport.listeners import DescriptorBudget
from zraft_supervisor import inviting
from zraft_supervisor.inviting import PendingOffer

pytestmark = pytest.mark.needs("linux")

HOST = "127.0.0.2"
NEW, INVITING, STRANGER = (new_key_pair() for _ in range(3))
CLUSTER = tcp_cluster_file(
    host="127.0.0.1",
    settings={"log": {"level": "info"}},
)


class Liar:
    """Encodes every answer as the same bytes."""

    def __init__(self, answer: bytes) -> None:
        self._answer = answer

    def encode(self, _reply: object) -> bytes:
        return self._answer


@pytest.fixture
def context() -> Iterator[zmq.Context[zmq.Socket[bytes]]]:
    """The context of the inviting supervisor."""
    context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
    yield context
    context.destroy(0)  # `term` would wait forever for the socket of a test that failed


def call(
    context: zmq.Context[zmq.Socket[bytes]],
    port: int,
    caller: KeyPair,
    host: str = HOST,
    directory: Path = Path("none"),
    cluster=CLUSTER,
) -> PendingOffer:
    """Ask the inviting host, which calls back with a key; its `directory` says where names lead."""
    request = AskToJoin(address=str(NodeAddress(host, port, 0)), key=NEW.public.hex())
    known = KnownMembers(cluster_id=CLUSTER.cluster_id, index=3, members=[])
    return PendingOffer(context, zmq.Poller(), directory, caller, cluster, known, request)


def outcome(door: JoinListener, pending: PendingOffer) -> JoinOffer:
    """Let both work until there is one."""
    offer = None
    while offer is None:
        door.serve(10)
        offer = pending.poll()
    return offer


def test_a_new_host_reaches_itself_and_is_called_back(
    port: int, context: zmq.Context[zmq.Socket[bytes]]
) -> None:
    """Then it is told what it joins."""
    with JoinListener(HOST, port, NEW, [INVITING.public]) as door:
        assert door.reaches_itself(HOST, 5_000)
        offer = outcome(door, call(context, port, INVITING))
    assert (offer.cluster_id, offer.known.index) == (CLUSTER.cluster_id, 3)


def test_an_offer_keeps_newer_settings_apart_from_those_that_old_hosts_know(port, context):
    settings = to_recorded(Config(replication=Replication(thrifty=False)))
    cluster = msgspec.structs.replace(CLUSTER, settings=settings)
    with JoinListener(HOST, port, NEW, [INVITING.public]) as door:
        offer = outcome(door, call(context, port, INVITING, cluster=cluster))
    assert (offer.settings, offer.replication) == (to_recorded(Config()), {"thrifty": False})


def test_a_host_name_is_connected_to_once_it_is_resolved(
    context: zmq.Context[zmq.Socket[bytes]], tmp_path: Path, port: int
) -> None:
    """First it leads to an old number, then to where the new host is."""
    with JoinListener("new.test", port, NEW, [INVITING.public]) as door:
        pending = call(context, port, INVITING, "new.test", tmp_path)
        assert pending.poll() is None
        for number in ("127.0.0.9", "127.0.0.4"):
            update_cached_ips(tmp_path, {"new.test": [number]})
            assert pending.poll() is None
        assert outcome(door, pending).cluster_id == CLUSTER.cluster_id


def test_a_name_that_nobody_knows_is_refused(
    port: int, context: zmq.Context[zmq.Socket[bytes]], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The log never hears of it, and libzmq neither."""
    monkeypatch.setattr(inviting, "HELLO_TIMEOUT_MS", 50)
    with (
        JoinListener(HOST, port, NEW, [INVITING.public]) as door,
        pytest.raises(ControlError, match=r"cannot resolve new\.test"),
    ):
        outcome(door, call(context, port, INVITING, "new.test"))


def test_nobody_else_gets_an_answer(
    port: int, context: zmq.Context[zmq.Socket[bytes]], monkeypatch: pytest.MonkeyPatch
) -> None:
    """For the inviting host, that is an address that does not work: the log never hears of it."""
    monkeypatch.setattr(inviting, "HELLO_TIMEOUT_MS", 300)
    refused = pytest.raises(ControlError, match=f"cannot reach {HOST}:{port}")
    with JoinListener(HOST, port, NEW, [INVITING.public]) as door, refused:
        outcome(door, call(context, port, STRANGER))


@pytest.mark.parametrize("answer", [b"{", b"\xff", b"[" * 100_000])
def test_a_new_host_that_answers_garbage_counts_as_silent(
    port: int,
    context: zmq.Context[zmq.Socket[bytes]],
    monkeypatch: pytest.MonkeyPatch,
    answer: bytes,
) -> None:
    """Whoever found an invitation could end supervisors otherwise."""
    monkeypatch.setattr(inviting, "HELLO_TIMEOUT_MS", 300)
    monkeypatch.setattr(join_listener, "_encoder", Liar(answer))
    refused = pytest.raises(ControlError, match="cannot reach")
    with JoinListener(HOST, port, NEW, [INVITING.public]) as door, refused:
        outcome(door, call(context, port, INVITING))


def test_an_address_at_which_another_process_answers_is_noticed(port: int) -> None:
    """A copy of the directory has the same key; what it hears is not heard here."""
    with JoinListener(HOST, port, NEW, [INVITING.public]):
        copy = JoinListener("127.0.0.3", port, NEW, [INVITING.public])
        with copy:
            assert not copy.reaches_itself(HOST, 200)


def test_a_caller_may_hang_up_before_the_answer(port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its greeting is still there to read, and its connection is gone."""
    greetings = [[b"gone", b'{"version":"1"}']]
    really_receive = zmq.Socket.recv_multipart

    def receive(router: zmq.Socket[bytes], flags: int = 0) -> list[bytes]:
        if router.type != zmq.ROUTER or not greetings:
            return really_receive(router, flags)
        return greetings.pop()

    monkeypatch.setattr(zmq.Socket, "recv_multipart", receive)
    with JoinListener(HOST, port, NEW, []) as door:
        door.serve(0)
        assert not greetings
        monkeypatch.undo()
        assert door.reaches_itself(HOST, 5_000)


def test_a_burst_of_connections_takes_only_a_share_of_the_open_files(port, monkeypatch):
    """The others wait in the backlog, and the host is reached again when they are gone."""
    budget = DescriptorBudget(256)
    monkeypatch.setattr(join_listener, "current_budget", lambda: budget)
    with JoinListener(HOST, port, NEW, []) as door:
        with contextlib.ExitStack() as held:
            before = len(os.listdir("/dev/fd"))
            for _ in range(100):
                held.enter_context(socket.create_connection((HOST, port)))
                door.serve(1)
            accepted = len(os.listdir("/dev/fd")) - before - 100
            assert 0 < accepted <= sum(budget.members) + 2  # the count lags behind the accepts
        assert door.reaches_itself(HOST, 10_000)
