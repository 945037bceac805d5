"""A client stays with a node while a large transfer advances, and leaves it as soon as it stops."""

import pytest

from tests.support.client_shell import READ, STALE, Shell
from zraft import clock
from zraft.client.engine.nodes import SILENCE_MS
from zraft.client.engine.transfers import IDLE_MS, LOOK_MS
from zraft.client.values.arguments import DEFAULT_TIMEOUT_S, rest_of, to_timeout_ms
from zraft.errors import ZraftError
from zraft.protocol.client import Consistency, Reply
from zraft.transport.pacing import transfer_ms
from zraft.transport.traffic import Traffic

LARGE = bytes(200_000)
DEFAULT_MS = to_timeout_ms(DEFAULT_TIMEOUT_S)


class SlowShell(Shell):
    """Each connection carries `rates` bytes in a millisecond; `leader` answers questions."""

    def __init__(self, *, received=0, acked=0, unsent_bytes=0, leader=None):
        super().__init__()
        self.leader = leader
        self.core.watch_transfers(
            lambda _: Traffic(1, None, acked * self.now_ms, received * self.now_ms, unsent_bytes)
        )

    def run_for(self, duration_ms):
        ends_ms = self.now_ms + duration_ms
        while self.now_ms < ends_ms:
            for sent in self.turn():
                if sent[1].consistency == Consistency.QUESTION and self.leader is not None:
                    self.answer(sent, leader=self.leader)
            if not self.core.outstanding:
                return
            self.now_ms = self.wake_ms()

    @property
    def attempts(self):
        return [sent for sent in self.sent if sent[1].consistency != Consistency.QUESTION]


ADVANCING = {
    "reply-arrives": ({"received": 100}, {"kind": READ}),
    "request-leaves": ({"acked": 100, "unsent_bytes": 1}, {"body": LARGE, "idempotent": True}),
    "write-is-replicated": ({"leader": 1}, {"body": LARGE, "idempotent": True}),
}
STOPPED = {
    "black-hole": ({"unsent_bytes": 1}, {"body": LARGE, "idempotent": True}),
    "paused-node-takes-bytes": ({"acked": 100}, {"body": LARGE, "idempotent": True}),
    "node-without-leader": ({"leader": 0}, {"body": LARGE, "idempotent": True}),
    "small-write": ({"leader": 1}, {"idempotent": True}),
}


@pytest.mark.parametrize(("link", "request_"), ADVANCING.values(), ids=ADVANCING)
def test_a_transfer_that_advances_is_not_repeated_and_outlasts_the_default_timeout(link, request_):
    shell = SlowShell(**link)
    shell.submit(timeout_ms=DEFAULT_MS, **request_)
    shell.run_for(12_000)
    (attempt,) = shell.attempts
    assert "body" not in request_ or attempt[1].deadline_ms > 12_000, "the node waits as long"
    shell.answer(attempt)
    assert isinstance(shell.result(), Reply)


@pytest.mark.parametrize(("link", "request_"), ADVANCING.values(), ids=ADVANCING)
def test_the_callers_own_timeout_is_kept(link, request_):
    shell = SlowShell(**link)
    shell.submit(timeout_ms=to_timeout_ms(float("5")), **request_)
    shell.run_for(5_001)
    assert isinstance(shell.result(), ZraftError)


@pytest.mark.parametrize(("link", "request_"), STOPPED.values(), ids=STOPPED)
def test_a_node_without_progress_is_left_after_a_second(link, request_):
    shell = SlowShell(**link)
    shell.submit(timeout_ms=DEFAULT_MS, **request_)
    shell.run_for(SILENCE_MS + 1)
    assert len({key for key, _ in shell.attempts}) == 2


def test_a_node_that_only_answers_questions_is_left_when_the_size_explains_no_more():
    shell = SlowShell(leader=1)
    shell.submit(timeout_ms=60_000, body=LARGE, idempotent=True)
    shell.run_for(transfer_ms(len(LARGE)) + SILENCE_MS + LOOK_MS)
    assert len(shell.attempts) == 2


@pytest.mark.parametrize("seconds", [2, 100])
def test_a_write_may_take_a_second_for_each_16_kb(seconds):
    shell = SlowShell(leader=1)
    shell.submit(timeout_ms=600_000, body=bytes(16_000 * seconds), idempotent=True)
    shell.run_for(1000 * seconds)
    assert len(shell.attempts) == 1
    shell.run_for(SILENCE_MS + LOOK_MS)
    assert len({key for key, _ in shell.attempts}) == 2


def test_progress_extends_the_default_timeout_by_about_four_minutes():
    """Although the bytes would flow for an hour."""
    shell = SlowShell(received=100)
    began_ms = shell.now_ms
    shell.submit(READ, timeout_ms=DEFAULT_MS)
    shell.run_for(240_000)
    assert shell.core.outstanding
    shell.run_for(3_600_000)
    assert isinstance(shell.result(), ZraftError)
    assert shell.now_ms - began_ms < 270_000


def run_beside_stale_reads(shell, duration_ms):
    """Return the attempts of writes, while their node answers a stale read ten times a second."""
    for _ in range(duration_ms // 100):
        shell.submit(STALE)
        for sent in shell.turn(100):
            if sent[1].consistency != Consistency.WRITE:
                shell.answer(sent, leader=shell.leader or 0)
    return [sent for sent in shell.sent if sent[1].consistency == Consistency.WRITE]


@pytest.mark.parametrize("name", ["request-leaves", "write-is-replicated"])
def test_other_calls_do_not_restart_a_transfer(name):
    link, request = ADVANCING[name]
    shell = SlowShell(**link)
    shell.submit(timeout_ms=60_000, **request)
    shell.submit(READ, timeout_ms=200)
    shell.run_for(3000)
    assert len(run_beside_stale_reads(shell, 3000)) == 1


def test_the_bytes_of_other_replies_are_no_progress():
    shell = SlowShell(received=100)
    shell.submit(idempotent=True)
    assert len(run_beside_stale_reads(shell, SILENCE_MS + 200)) == 2


@pytest.mark.parametrize(("count", "size_bytes"), [(1000, 10), (50, 10_000)])
def test_a_long_pipeline_is_not_repeated_while_it_is_answered_in_order(count, size_bytes):
    shell = Shell()
    for _ in range(count):
        shell.submit(body=bytes(size_bytes), idempotent=True, timeout_ms=60_000)
    for sent in shell.turn():
        assert shell.turn(5000 // count) == []
        shell.answer(sent)


def test_a_request_that_a_pipeline_overtakes_is_repeated_on_time():
    shell = Shell()
    shell.submit(READ)
    shell.turn()
    for _ in range(1000):
        shell.submit()
    for sent in shell.turn(1)[: SILENCE_MS - 2]:
        assert shell.turn(1) == []
        shell.answer(sent)
    assert len(shell.turn(1)) == 1


@pytest.mark.parametrize(
    ("link", "used_ms", "goes_on"),
    [("stopped", 4000, False), ("advancing", 4000, True), ("advanced", 4950, True)],
)
def test_the_rest_of_a_default_timeout_is_extended_only_by_progress(
    monkeypatch, link, used_ms, goes_on
):
    assert IDLE_MS == DEFAULT_MS
    monkeypatch.setattr(clock, "now_ms", lambda: used_ms)
    shell = SlowShell(acked=100 * (link == "advancing"), unsent_bytes=1)
    shell.now_ms += 60_000
    if link == "advanced":
        shell.core.nodes.ring[0].progress_ms = shell.now_ms
    shell.submit(timeout_ms=to_timeout_ms(rest_of(DEFAULT_TIMEOUT_S, 0)), body=LARGE)
    shell.run_for(3000)
    assert shell.core.outstanding == goes_on


def test_a_call_that_was_paused_past_its_deadline_has_time_for_its_next_request():
    assert rest_of(2, clock.now_ms() - 60_000) == 2
