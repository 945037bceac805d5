"""A burst of writes waits in the client."""

import pytest

from tests.support.client_shell import CLUSTER, READ, Shell
from zraft.client.engine import core, window
from zraft.client.engine.sessions import ClientSession
from zraft.config import Config
from zraft.errors import Busy, InvalidCommand, OutcomeUnknown
from zraft.protocol.client import Code, Reply
from zraft.protocol.entries import pack
from zraft.transport.deadlines import IdleTimeout

DEFAULT = IdleTimeout(5000)


@pytest.fixture
def burst(monkeypatch):
    """Return a function that submits ten writes to a window of three, and opens their session."""
    monkeypatch.setattr(core, "MAX_SENT_WRITES", 3)

    def submit(timeout_ms):
        shell, session = Shell(), ClientSession(is_managed=True)
        ids = [
            shell.submit(body=b"%d" % n, session=session, timeout_ms=timeout_ms) for n in range(10)
        ]
        ((key, opening),) = shell.turn()
        opened = Reply(opening.request_id, Code.OK, key, 1, 7, key, pack([600_000]))
        shell.core.on_replies(key, CLUSTER, [opened], shell.now_ms)
        return shell, ids

    return submit


def bodies(sent):
    return [int(request.body) for _, request in sent]


def test_the_window_fits_the_default_limit_of_a_node():
    assert Config().limits.max_session_requests > window.MAX_SENT_WRITES


def test_writes_are_sent_once_and_in_order_as_earlier_ones_end(burst):
    shell, ids = burst(5000)
    sent = shell.turn()
    assert bodies(sent) == [0, 1, 2]
    shell.submit(READ, body=b"99")
    assert bodies(shell.turn()) == [99], "a read does not wait for them"
    shell.core.cancel(ids[3])
    shell.core.cancel(ids[0])
    assert bodies(shell.turn()) == [4]
    for one in sent[1:]:
        shell.answer(one)
    assert bodies(shell.turn()) == [5, 6]


@pytest.mark.parametrize(("code", "outcome"), [(Code.OK, Reply), (Code.INVALID, InvalidCommand)])
def test_a_default_timeout_lasts_while_earlier_writes_get_results(burst, code, outcome):
    shell, _ = burst(DEFAULT)
    latest = {}
    for number in range(10):
        for _ in range(6):
            for sent in shell.turn(500):
                latest[int(sent[1].body)] = sent
        shell.answer(latest[number], code)
    assert [type(one.outcome) for one in shell.results()] == [outcome] * 10


def test_a_write_that_a_node_has_timed_out_is_sent_again_behind_the_others(burst):
    shell, _ = burst(DEFAULT)
    first, second, _ = shell.turn()
    shell.turn(900)
    shell.answer(first)
    shell.now_ms += 4000
    shell.answer(second, Code.UNKNOWN)
    assert len(shell.results()) == 1


def test_the_results_of_later_writes_extend_no_timeout(burst):
    shell, ids = burst(DEFAULT)
    *_, last = shell.turn()
    shell.turn(900)
    shell.answer(last)
    shell.turn(4100)
    assert [one.request_id for one in shell.results()] == [ids[2], *ids[:2]]


@pytest.mark.parametrize("timeout_ms", [DEFAULT, 500])
def test_an_outage_ends_all_writes_after_one_timeout(burst, timeout_ms):
    shell, _ = burst(timeout_ms)
    shell.turn()
    shell.turn(timeout_ms)
    assert [type(one.outcome) for one in shell.results()] == [OutcomeUnknown] * 3 + [Busy] * 7
    assert shell.core.next_deadline_ms() is None


def test_a_timeout_of_the_caller_is_not_extended(burst):
    shell, _ = burst(500)
    sent = shell.turn()
    shell.turn(400)
    shell.answer(sent[0])
    shell.turn()
    shell.turn(100)
    assert len(shell.results()) == 10


def test_waiting_writes_survive_an_interrupt(burst):
    shell, _ = burst(5000)
    shell.turn()
    shell.core.restart(shell.now_ms)
    seen = []
    while sent := shell.turn():
        seen += bodies(sent)
        for one in sent:
            shell.answer(one)
    assert seen == [*range(10)]
