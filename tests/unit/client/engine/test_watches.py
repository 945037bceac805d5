"""Questions that wait, in the client core: which node has them, and what its silence means."""

import pytest

from tests.support.client_shell import CLUSTER, READ, Shell
from zraft.client.engine.nodes import SILENCE_MS, WATCH_MS
from zraft.client.engine.pending import Subscription
from zraft.client.values.watches import WatchPosition
from zraft.errors import DecodeError, Unavailable
from zraft.machine.kv.results import ChangesResult, Event
from zraft.protocol.client import Code, Part, Reply, Request
from zraft.protocol.wire import encode_part


def ask(shell: Shell, timeout_ms: int = 5000) -> int:
    """Submit a question that waits for a change."""
    return shell.submit(READ, wait_ms=WATCH_MS, timeout_ms=timeout_ms)


def test_node_is_told_to_answer_within_two_seconds() -> None:
    shell = Shell()
    ask(shell, timeout_ms=60_000)
    ((_, request),) = shell.turn()
    assert request.deadline_ms == WATCH_MS


def test_a_watch_goes_elsewhere_only_after_a_longer_silence() -> None:
    """A node that is well says nothing for as long as nothing changes."""
    shell = Shell()
    ask(shell, timeout_ms=60_000)
    ((first, _),) = shell.turn()
    assert shell.turn(WATCH_MS + SILENCE_MS - 1) == []
    ((second, _),) = shell.turn(1)
    assert second != first


def test_other_requests_are_not_judged_by_a_silence_that_began_before_them() -> None:
    shell = Shell(1)
    ask(shell, timeout_ms=60_000)
    shell.turn()
    shell.turn(WATCH_MS)
    shell.submit()
    shell.turn()
    (node,) = shell.core.nodes.ring
    shell.turn(SILENCE_MS - 1)
    assert not node.silent
    shell.turn(1)
    assert node.silent


def test_answer_to_another_request_leaves_the_watch_pending() -> None:
    shell = Shell(1)
    ask(shell, timeout_ms=60_000)
    shell.turn()
    shell.submit()
    ((_, write),) = shell.turn()
    shell.answer((1, write))
    shell.turn(WATCH_MS + SILENCE_MS - 1)
    assert not shell.core.nodes.ring[0].silent


def test_many_clients_ask_all_nodes() -> None:
    """The leader is one like the others."""
    asked = set()
    for seed in range(20):
        shell = Shell(seed=seed)
        shell.submit()
        (sent,) = shell.turn()
        shell.answer(sent, leader=1)
        ask(shell)
        ((node, _),) = shell.turn()
        asked.add(node)
    assert asked == {1, 2, 3}


def test_node_that_stops_is_left_at_once() -> None:
    """Its hint at the leader is for requests that need one."""
    shell = Shell()
    ask(shell)
    (sent,) = shell.turn()
    shell.answer(sent, Code.NOT_LEADER, leader=sent[0] % 3 + 1)
    assert shell.run_until_sent()[0] != sent[0]


def test_a_watch_that_no_node_can_answer_ends() -> None:
    shell = Shell()
    ask(shell, timeout_ms=1000)
    end_ms = shell.now_ms + 1000 + WATCH_MS
    while shell.core.outstanding:
        for sent in shell.turn():
            shell.answer(sent, Code.UNAVAILABLE)
        if shell.core.outstanding:
            shell.now_ms = shell.wake_ms()
    assert shell.now_ms == end_ms
    assert isinstance(shell.result(), Unavailable)


def event(revision: int, key: bytes) -> Event:
    return Event("put", key, b"", revision, revision, 1, 0)


def test_events_of_one_revision_are_kept_until_all_have_come() -> None:
    """They may come from two nodes. What says less than is known changes nothing."""
    position = WatchPosition("", 5)
    first = position.take(ChangesResult(9, [event(5, b"a"), event(6, b"a")], 5, 1))
    assert [one.revision for one in first.events] == [5]
    question = position.question()
    for behind in (ChangesResult(5, [], 5), ChangesResult(3, [], 3)):
        assert position.take(behind).events == []
        assert position.question() == question
    second = position.take(ChangesResult(9, [event(6, b"b"), event(7, b"a")], 9))
    assert [(one.revision, one.key) for one in second.events] == [(6, b"a"), (6, b"b"), (7, b"a")]


# Subscriptions


def subscribe(shell: Shell) -> tuple[Subscription, tuple[int, Request]]:
    subscription = shell.core.subscribe(
        b"?", wait_ms=WATCH_MS, timeout_ms=5000, now_ms=shell.now_ms
    )
    return subscription, shell.run_until_sent()


def push(shell: Shell, sent: tuple[int, Request], number: int, *, is_last: bool = False) -> None:
    node, request = sent
    body = encode_part(Part(number, is_last, b"%d" % number))
    reply = Reply(request.request_id, Code.PART, node, 1, 7, 0, body)
    shell.core.on_replies(node, CLUSTER, [reply], shell.now_ms)


def news(subscription: Subscription) -> list[object]:
    outcomes = (one.outcome for one in subscription.news)
    return [one.body if isinstance(one, Reply) else type(one) for one in outcomes]


def test_subscription_takes_replies_until_the_last() -> None:
    shell = Shell()
    subscription, sent = subscribe(shell)
    push(shell, sent, 1)
    assert (shell.turn(100), subscription.has_ended) == ([], False)
    push(shell, sent, 2, is_last=True)
    push(shell, sent, 3)
    assert (news(subscription), subscription.has_ended) == ([b"1", b"2"], True)
    assert (shell.core.outstanding, shell.results()) == (0, [])


@pytest.mark.parametrize("trouble", ["gap", "lost", "refused", "silent", "slow program"])
def test_a_watch_that_had_an_answer_is_never_sent_again(trouble: str) -> None:
    """Its changes would come twice. It ends without an error, and nothing after a gap counts."""
    shell = Shell()
    subscription, sent = subscribe(shell)
    push(shell, sent, 1)
    if trouble == "gap":
        push(shell, sent, 3)
    elif trouble == "lost":
        shell.core.on_disconnected(sent[0], shell.now_ms)
    elif trouble != "silent":
        shell.now_ms += 60_000 if trouble == "slow program" else 0
        shell.answer(sent, Code.UNAVAILABLE)
    assert shell.turn(WATCH_MS + SILENCE_MS) == []
    assert (news(subscription), subscription.has_ended) == ([b"1"], True)


def test_subscription_without_an_answer_goes_elsewhere_and_fails_in_the_end() -> None:
    shell = Shell()
    subscription, sent = subscribe(shell)
    shell.answer(sent, Code.UNAVAILABLE)
    assert shell.run_until_sent()[0] != sent[0]
    shell.turn(60_000)
    assert news(subscription) == [Unavailable]


def test_malformed_part_is_an_error() -> None:
    shell = Shell()
    subscription, sent = subscribe(shell)
    shell.answer(sent, Code.PART)
    assert news(subscription) == [DecodeError]
