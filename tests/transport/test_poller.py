"""The poller finds every message, although the descriptors of sockets only signal changes."""

import os
from collections.abc import Iterator
from socket import socket as plain_socket
from socket import socketpair

import pytest
import zmq

from zraft.transport.poller import Poller, has_message

NEVER_MS = 1 << 40
type Pair = "tuple[zmq.Socket[bytes], zmq.Socket[bytes]]"


@pytest.fixture
def pair() -> Iterator[Pair]:
    """Two sockets in one thread: a message has arrived when `send` returns."""
    context = zmq.Context()
    ours, theirs = context.socket(zmq.PAIR), context.socket(zmq.PAIR)
    ours.bind("inproc://pair")
    theirs.connect("inproc://pair")
    yield ours, theirs
    context.destroy(linger=0)


def watching(socket: zmq.Socket[bytes], sweep_ms: int = NEVER_MS) -> Poller:
    """Return a poller that has found the socket empty."""
    poller = Poller(sweep_ms)
    poller.register(socket, zmq.POLLIN)
    assert not poller.poll(0)
    return poller


def test_a_socket_is_ready_until_its_last_message_is_read(pair: Pair) -> None:
    """Three messages give one signal, and a turn may read only some of them."""
    ours, theirs = pair
    poller = watching(ours)
    for _ in range(3):
        theirs.send(b"m")
    for _ in range(3):
        assert ours in poller.poll(60_000)
        ours.recv()
    assert not poller.poll(0)


def test_a_socket_without_a_signal_is_asked_only_if_it_was_used(pair: Pair) -> None:
    """That saves the system calls, and is why owners have to say so."""
    ours, theirs = pair
    poller = watching(ours)
    theirs.send(b"m")
    assert has_message(ours)  # consumes the signal
    assert not poller.poll(0)
    poller.used(ours)
    assert ours in poller.poll(0)


def test_a_socket_that_its_owner_drains_is_not_asked_again(pair):
    """Its signal is passed on. An owner that leaves messages behind says so."""
    ours, theirs = pair
    poller = Poller(NEVER_MS)
    poller.register_drained(ours)
    assert not poller.poll(0)
    theirs.send(b"1")
    theirs.send(b"2")
    assert ours in poller.wait(60_000)
    assert ours.recv() == b"1"
    assert not poller.wait(0)
    poller.used(ours)
    assert ours in poller.wait(60_000)
    poller.close(ours)
    assert not poller.wait(0)


def test_a_sweep_finds_a_message_whose_signal_was_lost(pair: Pair) -> None:
    """Nobody said that the socket was used."""
    ours, theirs = pair
    poller = watching(ours, sweep_ms=0)
    theirs.send(b"m")
    assert has_message(ours)
    assert ours in poller.poll(0)


@pytest.fixture(params=["zmq", "plain"])
def any_pair(request):
    ours, theirs = request.getfixturevalue("pair") if request.param == "zmq" else socketpair()
    with ours, theirs:
        yield ours, theirs


def test_a_closed_socket_leaves_the_poll_set_and_the_current_result(any_pair):
    ours, theirs = any_pair
    poller = watching(ours, sweep_ms=0)
    theirs.send(b"m")
    ready = poller.poll(60_000)
    assert ours in ready
    poller.close(ours)
    assert not ready
    assert not poller.wait(0)
    assert not poller.poll(0)
    with pytest.raises((OSError, zmq.ZMQError)):
        ours.send(b"m")


def test_an_idle_socket_that_is_closed_behind_its_back_fails_the_next_wait(any_pair):
    ours, _ = any_pair
    poller = watching(ours)
    ours.close()
    with pytest.raises(RuntimeError, match="not by its poller"):
        poller.wait(0)


def test_a_descriptor_stays_with_its_new_owner():
    old, other = socketpair()
    poller, number = watching(old), old.fileno()
    poller.close(old)
    with other, plain_socket(fileno=os.dup2(other.fileno(), number)) as new:
        poller.register(new, zmq.POLLIN)
        poller.close(old)
        assert [*poller.poll(0)] == [new]


def test_plain_sockets_are_ready_for_what_was_asked_last():
    """A probe waits until it can write, and then for the greeting."""
    ours, theirs = socketpair()
    with ours, theirs:
        poller = watching(ours)
        poller.register(ours, zmq.POLLOUT)
        assert [*poller.poll(0)] == [ours]
        poller.register(ours, zmq.POLLIN)
        assert not poller.poll(0)
