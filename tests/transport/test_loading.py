"""A node that loads answers the question for its marks, and keeps what it is told only once."""

from types import SimpleNamespace

import pytest

from zraft.core.messages import Watermark, Watermarks
from zraft.errors import OutdatedDataError
from zraft.node import loading
from zraft.node.loading import EarlyAnswers
from zraft.protocol.wire import Here
from zraft.testing.planted_bugs.catalog import planted

MARKS = [Watermark(1, 7, 9, 6)]


@pytest.fixture(autouse=True)
def _no_pause(monkeypatch):
    monkeypatch.setattr(loading, "ASK_MS", 0)


def test_it_answers_between_two_steps(net):
    asker, loader = net.pair()
    asker.sockets.send([Watermarks(1, 2, 7, 33, 0, [])])
    assert loader.sockets.inbox.poll(5000)
    early = EarlyAnswers(loader.sockets, None, MARKS)
    with planted("silent-while-loading"):
        early.on_step()
    assert "sent" not in loader.counters
    while "sent" not in loader.counters and loader.sockets.inbox.poll(5000):
        early.on_step()
    net.run(lambda: asker.inbox == [Watermarks(2, 1, 0, 0, 33, MARKS)])


def test_an_address_waits_for_the_running_node():
    peers, here, told = SimpleNamespace(), Here(1, 2, b"10.0.0.1:21000", 3, b""), []
    early = EarlyAnswers(peers, None, MARKS)
    peers.strangers.on_here(here, 0)
    book = SimpleNamespace(on_here=lambda here, now_ms: told.append(here))
    early.finish(book)
    assert (told, peers.strangers) == ([here], book)


def test_a_notice_of_removal_waits_for_the_running_node():
    """With tcp, each member sends it only once."""
    peers, told = SimpleNamespace(), []
    early = EarlyAnswers(peers, None, MARKS)
    for index in (9, 4):
        peers.strangers.on_told_removed(index, 0)
    early.finish(SimpleNamespace(on_told_removed=lambda index, now_ms: told.append(index)))
    assert told == [9]


def test_a_rejection_does_not_pass_through_the_state_machine():
    def reject(limit):
        raise OutdatedDataError("rolled back")

    early = EarlyAnswers(SimpleNamespace(receive=reject), None, MARKS)
    early.on_step()
    with pytest.raises(OutdatedDataError):
        early.finish(None)
