"""The poller finds every message, although the descriptors of sockets only signal changes."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import TypeAlias

import pytest
import zmq

from zraft.transport.poller import Poller, has_message

NEVER_MS = 1 << 40
Pair: TypeAlias = "tuple[zmq.Socket[bytes], zmq.Socket[bytes]]"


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
    poller.unregister(ours)
    assert not poller.wait(0)


def test_a_sweep_finds_a_message_whose_signal_was_lost(pair: Pair) -> None:
    """Nobody said that the socket was used."""
    ours, theirs = pair
    poller = watching(ours, sweep_ms=0)
    theirs.send(b"m")
    assert has_message(ours)
    assert ours in poller.poll(0)


def test_a_descriptor_stays_with_its_new_owner(pair: Pair) -> None:
    """A probe closes its descriptor, a socket gets the number, and then the loop catches up."""
    ours, theirs = pair
    poller, number = Poller(NEVER_MS), int(ours.get(zmq.FD))
    poller.register(number, zmq.POLLOUT)
    poller.register(ours, zmq.POLLIN)
    poller.unregister(number)
    assert not poller.poll(0)
    theirs.send(b"m")
    assert [*poller.poll(0)] == [ours]


def test_plain_descriptors_are_ready_for_what_was_asked() -> None:
    """Signals arrive through a pipe, and a probe waits until it can write."""
    reading, writing = os.pipe()
    poller = Poller(NEVER_MS)
    poller.register(reading, zmq.POLLIN)
    poller.register(writing, zmq.POLLOUT)
    assert [*poller.poll(0)] == [writing]
    os.close(writing)
    poller.unregister(writing)
    assert [*poller.poll(0)] == [reading]
    os.close(reading)
