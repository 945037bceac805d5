"""`downs`: a refused connection is the only proof of death; everything else is not one."""

from __future__ import annotations

import errno
import os
import select
import signal
import socket
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
import zmq

from zraft.protocol.entries import MAX_FRAME_BYTES
from zraft.transport.base import PeerDown
from zraft.transport.probe import Probe

if TYPE_CHECKING:
    from tests.transport.conftest import Net, Node


@pytest.mark.cluster
@pytest.mark.parametrize("transport", ["ipc", "tcp"])
def test_a_killed_process_is_found_dead_at_once(
    net: Net, transport: str, encode: Callable[..., bytes]
) -> None:
    """SIGKILL closes the connections; the probe is refused; the incarnation is the one heard."""
    if transport == "tcp":
        net.use_tcp()
    child = net.child(2)
    first = net.node(1)
    net.dealer(1, net.keys.hosts.get(2)).send(encode(incarnation=4))
    net.run(lambda: first.sockets.connected(2) and bool(first.inbox))
    child.send_signal(signal.SIGKILL)
    took_ms = net.run(lambda: bool(first.downs), deadline_ms=10_000)
    assert first.downs == [PeerDown(2, 4)]
    assert not first.sockets.connected(2)
    assert first.sockets.incarnation(2) == 4
    first.sockets.drop_peer(2)
    assert first.sockets.incarnation(2) == 4, "a report may be read after the peer's removal"
    assert [name for name, _ in first.events][-2:] == ["peer.disconnected", "peer.down"]
    assert took_ms < 10_000


@pytest.mark.cluster
def test_a_stopped_process_is_not_dead(net: Net) -> None:
    """SIGSTOP: frames are not heard and the lane is made anew, but nobody refuses anything."""
    child = net.child(2)
    first = net.node(1)
    net.run(lambda: first.sockets.connected(2))
    child.send_signal(signal.SIGSTOP)
    assert os.waitid(os.P_PID, child.pid, os.WSTOPPED) is not None
    first.vote(2, 1)
    net.run(lambda: "unheard" in first.made_anew())
    probe = Probe(net.endpoints[2], deadline_ms=1000)
    assert state(probe) == (None, False)
    probe.on_timer(1000)
    assert state(probe) == ("silent", False)
    assert first.downs == []


def test_a_living_peer_that_cuts_the_connection_is_not_dead(net: Net) -> None:
    """An oversize frame makes a living peer disconnect: an event, and messages go on."""
    first, second = net.pair()
    first.sockets._lanes[2].socket.send(bytes(MAX_FRAME_BYTES + 1))
    net.run(lambda: bool(first.told("peer.probed")))
    assert first.told("peer.probed") == [{"peer": "2", "outcome": "greeted"}]
    net.run(lambda: first.sockets.connected(2))
    first.vote(2, 1)
    net.run(lambda: second.numbers(1) == [1])
    assert first.downs == []


def cut_connection(net: Net, first: Node) -> None:
    """Make node 2 close the connection from node 1, and wait until the probe is decided."""
    first.sockets._lanes[2].socket.send(bytes(MAX_FRAME_BYTES + 1))
    net.run(lambda: bool(first.told("peer.probed") or first.downs))


@pytest.mark.parametrize("is_half_restored", [False, True])
def test_a_living_peer_whose_socket_file_was_deleted_is_not_dead(
    net: Net, is_half_restored: bool
) -> None:
    """Its path is missing; then, between `bind` and `listen`, the new file refuses connections."""
    first, second = net.pair()
    path = Path(net.endpoints[2].removeprefix("ipc://"))
    path.unlink()
    with socket.socket(socket.AF_UNIX) as restored:
        if is_half_restored:
            restored.bind(str(path))
        second.vote(1, 1)
        net.run(lambda: first.numbers(2) == [1])
        cut_connection(net, first)
    assert first.downs == []
    assert first.told("peer.probed") == [{"peer": "2", "outcome": "greeted"}]


def test_a_peer_that_restored_its_socket_file_lives_until_it_dies(net: Net) -> None:
    """The probe still goes to the deleted file, on which libzmq goes on listening."""
    first, second = net.pair()
    Path(net.endpoints[2].removeprefix("ipc://")).unlink()
    second.sockets.inbox.bind(net.endpoints[2])
    cut_connection(net, first)
    net.run(lambda: first.sockets.connected(2))
    assert first.downs == []
    net.kill(second)
    net.run(lambda: bool(first.downs))


def test_a_dead_process_is_found_although_its_socket_file_is_gone(net: Net) -> None:
    """A node that stops deletes its sockets' files, perhaps before its peers have probed."""
    first, second = net.pair()
    second.vote(1, 1)
    net.run(lambda: first.numbers(2) == [1])
    Path(net.endpoints[2].removeprefix("ipc://")).unlink()
    net.kill(second)
    net.run(lambda: bool(first.downs))
    assert first.downs == [PeerDown(2, 1)]


def test_a_late_probe_does_not_report_the_next_process(
    net: Net, encode: Callable[..., bytes]
) -> None:
    """The next process is heard before the lost connection is noticed, and it has no file."""
    first, second = net.pair()
    second.vote(1, 1)
    net.run(lambda: first.numbers(2) == [1])
    first.busy = True
    net.kill(second)
    Path(net.endpoints[2].removeprefix("ipc://")).unlink()
    net.dealer(1).send(encode(incarnation=2))
    net.turns.append(lambda: first.inbox.extend(first.sockets.receive(1)))
    net.run(lambda: first.sockets.incarnation(2) == 2)
    first.busy = False
    net.run(lambda: bool(first.downs))
    assert first.downs == [PeerDown(2, 1)]


def test_a_missing_path_proves_nothing(net: Net) -> None:
    assert state(Probe(net.endpoints[2], deadline_ms=0)) == ("ENOENT", False)


def test_downs_tells_each_death_once(net: Net) -> None:
    """The list is empty after it was read, until the next life of the peer ends."""
    first, second = net.pair()
    for incarnation in (2, 3):
        net.kill(second)
        net.run(lambda: bool(first.downs))
        assert len(first.downs) == 1
        first.downs.clear()
        second = net.node(2, incarnation)
        net.run(lambda: first.sockets.connected(2))
    assert first.downs == []


def test_a_full_backlog_proves_nothing(net: Net) -> None:
    """A Unix socket whose queue is full answers EAGAIN: somebody listens there."""
    listener = net.listener(2)
    listener.listen(0)
    waiting = [socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) for _ in range(3)]
    outcomes = []
    for plain in waiting:
        plain.setblocking(False)
        outcomes.append(plain.connect_ex(net.endpoints[2].removeprefix("ipc://")))
    assert outcomes[-1] == errno.EAGAIN
    probe = Probe(net.endpoints[2], deadline_ms=0)
    assert state(probe) == ("EAGAIN", False)
    assert probe.pollable() is None
    for plain in waiting:
        plain.close()


def test_a_dying_process_is_found_dead_although_it_accepted(net: Net) -> None:
    """The listener takes the probe and closes: hung up on without a word, it asks once more."""
    listener = net.listener(2)
    probe = Probe(net.endpoints[2], deadline_ms=1000)
    assert state(probe) == (None, False)
    listener.close()
    wait_for(probe)
    probe.on_ready()
    assert state(probe) == ("refused", True)
    assert probe.pollable() is None


def test_a_dying_process_is_found_dead_although_it_reset_the_connect(port: int) -> None:
    """With tcp, the listener may close after its handshake, before the probe reads the result."""
    with socket.create_server(("127.0.0.1", port)) as listener:
        probe = Probe(f"tcp://127.0.0.1:{port}", deadline_ms=1000)
        assert select.select([listener], [], [], 10)[0]
    assert select.select([probe.pollable()[0]], [], [], 10)[0]  # the reset has arrived
    while probe.outcome is None:
        wait_for(probe)
        probe.on_ready()
    assert state(probe) == ("refused", True)


def test_a_listener_that_only_hangs_up_is_not_dead(net: Net) -> None:
    """A program that accepts and closes, again and again, lives: the probe ends after a few."""
    listener = net.listener(2)
    probe = Probe(net.endpoints[2], deadline_ms=1000)
    hung_up = 0
    while probe.outcome is None:
        listener.accept()[0].close()
        hung_up += 1
        wait_for(probe)
        probe.on_ready()
    assert state(probe) == ("hung_up", False)
    assert hung_up == 5


def state(probe: Probe) -> tuple[str | None, bool]:
    """Return the outcome, and whether it proves that the process is gone."""
    return probe.outcome, probe.refused


def wait_for(probe: Probe) -> None:
    """Wait until the descriptor of a probe is ready."""
    waiting = probe.pollable()
    assert waiting is not None
    poller = zmq.Poller()
    poller.register(*waiting)
    assert poller.poll(10_000)


def test_a_probe_that_nobody_decides_ends_at_its_time() -> None:
    """A tcp connect under way is a descriptor to poll, and proves nothing at its deadline."""
    with socket.create_server(("127.0.0.1", 0), backlog=0) as server:
        address = server.getsockname()
        with socket.create_connection(address):  # fills the backlog, so that Linux drops a SYN
            assert select.select([server], [], [], 10)[0]
            probe = Probe(f"tcp://127.0.0.1:{address[1]}", deadline_ms=1000)
            assert probe.pollable() is not None
            probe.on_timer(999)
            assert probe.outcome is None
            probe.on_timer(1000)
    assert not probe.refused
    assert probe.pollable() is None


def test_a_host_name_is_not_probed() -> None:
    """Asking a name server would block the loop: the outcome proves nothing."""
    probe = Probe("tcp://node2.example:21000", deadline_ms=1000)
    assert (probe.refused, probe.pollable()) == (False, None)
