"""Each repeatable request has its own growing timer, and its earlier attempts stay alive."""

import pytest

from tests.support.client_shell import CLUSTER, READ, STALE, Shell
from zraft.client.engine.nodes import MAX_WAIT_MS, Member
from zraft.client.engine.sessions import ClientSession
from zraft.errors import InvalidCommand, OutcomeUnknown, SessionExpired, Unavailable
from zraft.protocol.client import Code, Flag, Reply
from zraft.protocol.entries import pack
from zraft.transport.pacing import LARGE_BYTES

REPEATABLE = {"read": {"kind": READ}, "idempotent": {"idempotent": True}, "named": {"name": (5, 1)}}
each_kind = pytest.mark.parametrize("kind", REPEATABLE.values(), ids=REPEATABLE)


def attempts(shell, count, **request):
    """Submit a request, and return its first attempts, none of which is answered."""
    shell.submit(**{"timeout_ms": 60_000, **request})
    return [shell.run_until_sent(MAX_WAIT_MS) for _ in range(count)]


def open_session(shell):
    session = ClientSession(is_managed=True)
    session.open(5, 600_000, shell.now_ms)
    return session


@each_kind
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("others", ["none", "answered", "timed out"])
def test_the_timer_doubles_whatever_happens_to_other_calls(kind, nodes, others):
    shell = Shell(nodes)
    shell.submit(timeout_ms=60_000, **kind)
    sent_to = {}
    for at_ms in range(0, 24_000, 100):
        if others != "none":
            shell.submit(STALE, timeout_ms=500)
        for sent in shell.turn():
            if sent[1].consistency != STALE:
                sent_to[at_ms] = sent[0]
            elif others == "answered":
                shell.answer(sent, leader=sent_to[0])
        shell.now_ms += 100
    assert [*sent_to] == [0, 1000, 3000, 7000, 15_000, 23_000]
    keys = [*sent_to.values()]
    assert len({*keys[:3]}) == len({*keys[3:]}) == nodes


@each_kind
@pytest.mark.parametrize("first", range(4))
def test_the_first_result_counts_whichever_attempt_it_answers(kind, first):
    shell = Shell()
    sent = attempts(shell, 4, **kind)
    assert sorted(shell.connects) == [1, 2, 3], "a new connection would lose the reply"
    for one in sent[first], *sent:
        shell.answer(one)
    assert shell.result().request_id == sent[first][1].request_id
    assert not any(node.is_awaited for node in shell.core.nodes.ring)


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
@pytest.mark.parametrize("code", sorted({*Code} - {Code.OK}))
def test_a_refusal_ends_only_its_own_attempt(code, order):
    shell = Shell()
    sent = attempts(shell, 2, idempotent=True)
    shell.answer(sent[order[0]], code)
    shell.turn(1500)
    shell.answer(sent[order[1]])
    assert isinstance(shell.result(), Reply)


@pytest.mark.parametrize("which", range(2))
@pytest.mark.parametrize("kind", ["read", "named"])
def test_the_state_machines_error_is_a_result_if_all_attempts_would_get_it(kind, which):
    shell = Shell()
    shell.answer(attempts(shell, 2, **REPEATABLE[kind])[which], Code.INVALID)
    assert isinstance(shell.result(), InvalidCommand)


def test_a_refused_idempotent_write_does_not_claim_that_nothing_changed():
    shell = Shell()
    shell.answer(attempts(shell, 2, idempotent=True)[1], Code.INVALID)
    assert shell.turn(2000) == []
    error = shell.result()
    assert "may have been applied" in str(error)
    assert error.maybe_applied


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
@pytest.mark.parametrize("refused_ms", [0, 950])
@pytest.mark.parametrize("other", ["refused", "unknown", "lost", "unanswered", "closed", "restart"])
def test_a_write_has_failed_only_if_every_attempt_has(other, refused_ms, order):
    shell = Shell()
    sent = attempts(shell, 2, idempotent=True, timeout_ms=2000)
    shell.turn(refused_ms)
    shell.answer(sent[order[0]], Code.UNAVAILABLE)
    {
        "refused": lambda: shell.answer(sent[order[1]], Code.UNAVAILABLE),
        "unknown": lambda: shell.answer(sent[order[1]], Code.UNKNOWN),
        "lost": lambda: shell.core.on_disconnected(sent[order[1]][0], shell.now_ms),
        "unanswered": lambda: None,
        "closed": shell.core.end_all,
        "restart": lambda: shell.core.restart(shell.now_ms),
    }[other]()
    shell.turn(1000)
    assert type(shell.result()) is (Unavailable if other == "refused" else OutcomeUnknown)


def test_of_two_opened_sessions_only_the_first_is_used():
    shell, session = Shell(), ClientSession()
    for index, (key, request) in enumerate(attempts(shell, 2, session=session), 11):
        reply = Reply(request.request_id, Code.OK, key, 1, index, key, pack([60_000]))
        shell.core.on_replies(key, CLUSTER, [reply], shell.now_ms)
    ((_, write),) = shell.turn()
    assert write.session == session.session_id == 11


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
def test_a_write_moves_to_a_new_session_once_the_old_one_has_refused_every_attempt(order):
    shell = Shell()
    sent = attempts(shell, 2, session=open_session(shell))
    shell.answer(sent[order[0]], Code.SESSION_EXPIRED)
    assert shell.turn(1000) == []
    shell.answer(sent[order[1]], Code.SESSION_EXPIRED)
    ((_, opening),) = shell.turn()
    assert opening.flags == Flag.SESSION


def test_a_write_with_an_unanswered_attempt_never_moves_to_a_new_session():
    shell = Shell()
    shell.answer(attempts(shell, 2, session=open_session(shell))[1], Code.SESSION_EXPIRED)
    assert shell.turn(2000) == []
    assert isinstance(shell.result(), SessionExpired)


def test_an_unconfirmed_answer_to_an_earlier_attempt_is_no_result():
    shell = Shell()
    shell.answer(attempts(shell, 2, kind=READ)[0], Code.UNCONFIRMED)
    assert shell.turn(1000) == shell.results() == []


def test_a_node_that_lost_an_attempt_is_asked_again_if_the_others_only_refuse():
    shell = Shell()
    lost, sent = attempts(shell, 2, kind=READ)
    began_ms = shell.now_ms
    while sent[0] != lost[0]:
        shell.answer(sent, Code.UNAVAILABLE)
        sent = shell.run_until_sent()
    assert MAX_WAIT_MS <= shell.now_ms - began_ms <= MAX_WAIT_MS + 500


def test_a_removed_member_may_still_answer_an_earlier_attempt():
    shell = Shell()
    first, second = attempts(shell, 2, kind=READ)
    assert first[0] not in shell.core.on_members([Member(second[0], "kept", "")])
    shell.answer(first)
    assert isinstance(shell.result(), Reply)


def test_a_large_request_has_one_attempt_at_a_time():
    shell = Shell()
    sent = attempts(shell, 3, idempotent=True, body=bytes(LARGE_BYTES))
    shell.answer(sent[0])
    assert shell.turn(3999) == shell.results() == []
    shell.answer(sent[2])
    assert isinstance(shell.result(), Reply)


def test_a_subscription_moves_by_its_own_timer_and_leaves_no_attempt_behind():
    shell = Shell()
    shell.core.subscribe(b"watch", wait_ms=2000, timeout_ms=60_000, now_ms=shell.now_ms)
    shell.submit(STALE, timeout_ms=500)
    (first, _), _ = shell.turn()
    assert shell.turn(500) == shell.turn(2499) == []
    ((second, _),) = shell.turn(1)
    assert second != first
    assert not shell.core.nodes[first].is_awaited


def test_one_unknown_outcome_does_not_make_each_later_write_wait_for_two_commits():
    shell, session, outcomes = Shell(), ClientSession(is_managed=True), []
    commits = {}
    for _ in range(4):
        shell.submit(timeout_ms=5000, session=session)
        while shell.core.outstanding:
            sent = shell.turn(100)
            commits[shell.now_ms + 3000] = sent
            for key, request in commits.pop(shell.now_ms, ()):
                reply = Reply(request.request_id, Code.OK, key, 1, shell.now_ms, 1, pack([60_000]))
                shell.core.on_replies(key, CLUSTER, [reply], shell.now_ms)
        outcomes.append(type(shell.result()))
    assert outcomes == [OutcomeUnknown, Reply, Reply, Reply]
    assert not session.unknown, "it was replaced meanwhile"
