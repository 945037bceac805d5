"""The client's core over a long life: pauses, new members, and sessions that end."""

import pytest

from tests.support.client_shell import CLUSTER, READ, Shell
from zraft.client.engine.nodes import Member
from zraft.client.engine.sessions import ClientSession
from zraft.errors import OutcomeUnknown, SessionExpired, Unavailable
from zraft.protocol.client import Code, Flag, Reply
from zraft.protocol.entries import pack


def pause(shell, ms):
    """Let the process wake `ms` later, whatever it had planned, as a real shell does."""
    shell.wake_ms()
    shell.now_ms += ms
    shell.core.notice_stall(shell.now_ms)


def run_out(shell):
    """Wake on time until the request has ended; return after how long."""
    began_ms = shell.now_ms
    shell.turn()
    while shell.core.outstanding:
        shell.now_ms = shell.wake_ms()
        shell.core.notice_stall(shell.now_ms)
        shell.turn()
    return shell.now_ms - began_ms


def open_session(shell, session_id):
    """Answer the request that opens a session; return the writes that follow."""
    key, request = shell.run_until_sent()
    assert request.flags & Flag.SESSION
    reply = Reply(request.request_id, Code.OK, key, 1, session_id, 0, pack([1_800_000]))
    shell.core.on_replies(key, CLUSTER, [reply], shell.now_ms)
    return shell.turn()


def members(*numbers):
    return [Member(number, f"n{number}", "") for number in numbers]


# Pauses


@pytest.mark.parametrize("pause_ms", [6990, 7000, 60_000, 86_400_000])
def test_a_watch_survives_a_pause_of_its_process(pause_ms):
    shell = Shell()
    shell.submit(READ, wait_ms=2000)
    shell.turn()
    pause(shell, pause_ms)
    (again,) = shell.turn()
    assert again[1].deadline_ms == 1, "the wait itself is over"
    shell.turn(200)
    shell.answer(again)
    assert isinstance(shell.result(), Reply)


def test_a_refusal_from_before_the_pause_is_not_final():
    shell = Shell()
    shell.submit()
    (sent,) = shell.turn()
    pause(shell, 30_000)
    shell.answer(sent, Code.UNAVAILABLE)
    shell.answer(shell.run_until_sent())
    assert isinstance(shell.result(), Reply)


def test_an_outage_after_a_pause_is_still_reported():
    shell = Shell()
    shell.submit(READ, timeout_ms=3000)
    shell.turn()
    pause(shell, 30_000)
    assert run_out(shell) == 3000
    assert isinstance(shell.result(), Unavailable)


def test_a_process_that_is_always_late_sees_its_timeouts():
    shell = Shell()
    shell.submit(READ, timeout_ms=5000)
    shell.turn()
    for _ in range(8):
        if shell.core.outstanding:
            pause(shell, 10_000)
            shell.turn()
    assert isinstance(shell.result(), Unavailable)


def test_a_process_that_wakes_on_time_gets_no_more_time():
    shell = Shell()
    shell.submit(READ, timeout_ms=3000)
    assert run_out(shell) == 3000


# Waits with a deadline


def test_a_wait_that_moves_to_another_node_does_not_begin_again():
    shell = Shell()
    shell.submit(READ, wait_ms=2000)
    ((key, _),) = shell.turn()
    shell.now_ms += 1500
    shell.core.on_disconnected(key, shell.now_ms)
    assert shell.run_until_sent()[1].deadline_ms == 500


def test_a_short_wait_leaves_a_hanging_node_in_time():
    shell = Shell()
    shell.submit(READ, wait_ms=300, timeout_ms=1000)
    ((first, _),) = shell.turn()
    again = shell.run_until_sent(limit_ms=800)
    assert again[0] != first
    shell.answer(again)
    assert isinstance(shell.result(), Reply)


# Members


def test_requests_go_to_the_new_members():
    shell = Shell(connect=False)
    shell.submit()
    shell.turn()
    assert shell.core.on_members(members(4, 5)) == [1, 2, 3]
    shell.connect = True
    assert shell.run_until_sent()[0] in {4, 5}


def test_a_removed_node_stays_until_it_has_answered():
    shell = Shell(1)
    shell.submit()
    (sent,) = shell.turn()
    assert shell.core.on_members(members(2)) == []
    assert shell.core.nodes.has_former
    shell.answer(sent)
    assert isinstance(shell.result(), Reply)
    assert shell.core.on_members(members(2)) == [1]
    assert not shell.core.nodes.has_former


def test_a_request_for_one_node_follows_its_replacement_or_fails():
    shell = Shell()
    shell.submit(target="n1")
    removed = shell.submit(target="n2")
    shell.core.on_members([Member(9, "n1", ""), *members(3)])
    (finished,) = shell.results()
    assert finished.request_id == removed
    assert "n2 was removed from the cluster" in finished.outcome.why
    assert shell.run_until_sent()[0] == 9


def test_a_leader_with_too_many_clients_is_reached_through_the_others():
    shell = Shell()
    shell.submit()
    ((full, request),) = shell.turn()
    refusal = Reply(request.request_id, Code.UNAVAILABLE, full, 0, 0, 0, b"too many", 200)
    shell.core.on_replies(full, CLUSTER, [refusal], shell.now_ms)
    for _ in range(10):
        sent = shell.run_until_sent(limit_ms=100)
        assert sent[0] != full
        shell.answer(sent, leader=full)
        shell.now_ms += 1000
        shell.submit()
    shell.now_ms += 30_000
    shell.submit()
    assert shell.run_until_sent()[0] == full


def test_nothing_more_is_sent_on_a_connection_that_a_full_node_will_close():
    """The outcome of a write would be unknown."""
    shell = Shell(1)
    shell.submit()
    ((_, request),) = shell.turn()
    refusal = Reply(request.request_id, Code.UNAVAILABLE, 1, 0, 0, 0, b"too many", 200)
    shell.core.on_replies(1, CLUSTER, [refusal], shell.now_ms)
    shell.submit()
    assert shell.turn(99) == []
    assert len(shell.turn(101)) == 2
    assert shell.connects == [1, 1]


# Sessions


def test_a_cancelled_write_is_acknowledged_by_the_next():
    shell, session = Shell(), ClientSession()
    cancelled = shell.submit(session=session)
    open_session(shell, 7)
    shell.core.cancel(cancelled)
    shell.submit(session=session)
    _, request = shell.run_until_sent()
    assert (request.sequence, request.ack_below) == (2, 2)


def test_an_opening_that_was_refused_late_is_tried_again_for_a_later_write():
    shell, session = Shell(), ClientSession()
    cancelled = shell.submit(session=session, timeout_ms=100)
    (opening,) = shell.turn()
    shell.now_ms += 99
    shell.answer(opening, Code.UNAVAILABLE)
    shell.core.cancel(cancelled)
    shell.submit(session=session)
    assert len(open_session(shell, 7)) == 1


def test_writes_of_an_evicted_managed_session_go_on_in_a_new_one():
    shell, session = Shell(), ClientSession(is_managed=True)
    for body in (b"a", b"b"):
        shell.submit(session=session, body=body)
    for sent in open_session(shell, 7):
        shell.answer(sent, Code.SESSION_EXPIRED)
    again = open_session(shell, 8)
    assert [(r.session, r.sequence, r.body) for _, r in again] == [(8, 1, b"a"), (8, 2, b"b")]
    assert shell.results() == []


@pytest.mark.parametrize("is_managed", [True, False])
def test_a_write_is_not_moved_if_it_may_be_applied_or_the_session_is_the_programs(is_managed):
    shell, session = Shell(), ClientSession(is_managed=is_managed)
    shell.submit(session=session)
    (sent,) = open_session(shell, 7)
    if is_managed:
        shell.core.on_disconnected(sent[0], shell.now_ms)
        sent = shell.run_until_sent()
    shell.answer(sent, Code.SESSION_EXPIRED)
    assert isinstance(shell.result(), SessionExpired)


def test_a_managed_session_is_left_alone_after_an_unknown_outcome():
    """It keeps that result for `resolve`, and would keep all later ones with it."""
    shell, session = Shell(), ClientSession(is_managed=True)
    shell.submit(session=session, timeout_ms=500)
    open_session(shell, 7)
    run_out(shell)
    assert isinstance(shell.result(), OutcomeUnknown)
    shell.submit(session=session)
    (key, opening), write = shell.turn()
    assert (write[1].session, write[1].ack_below) == (7, 1), "it does not wait for the successor"
    shell.answer(write)
    assert shell.core.outstanding == 0, "or a loop around `client.wait()` would never end"
    opened = Reply(opening.request_id, Code.OK, key, 1, 8, key, pack([60_000]))
    shell.core.on_replies(key, CLUSTER, [opened], shell.now_ms)
    shell.submit(session=session)
    assert [request.session for _, request in shell.turn()] == [8]


def test_a_restart_repeats_only_what_may_be_repeated():
    shell, session = Shell(), ClientSession()
    shell.submit(session=session, body=b"named")
    open_session(shell, 7)
    plain = shell.submit(body=b"plain")
    shell.submit(READ, body=b"read")
    shell.turn()
    shell.submit(body=b"unsent")
    shell.core.restart(shell.now_ms)
    (finished,) = shell.results()
    assert (finished.request_id, type(finished.outcome)) == (plain, OutcomeUnknown)
    again = [(request.body, request.sequence) for _, request in shell.turn()]
    assert again == [(b"named", 1), (b"read", 0), (b"unsent", 0)]
