"""Questions that wait for a change: who is answered, when, and by which node."""

import pytest

from examples.bank import Bank
from tests.support.server_bench import ServerBench
from zraft.core.model import MemberId, Settings
from zraft.machine.kv.commands import Watch, encode_get, encode_put, encode_watch, prefix_end
from zraft.machine.kv.results import decode_changes_result
from zraft.machine.levels import NEWEST, WITH_HISTORY
from zraft.node.server.ports import Limits
from zraft.node.server.reads.subscriptions import MAX_PARTS
from zraft.node.server.reads.watches import MAX_ANSWERS
from zraft.protocol.client import Code, Consistency, Flag
from zraft.protocol.wire import decode_part

WATCH_MS = 2000
PATIENCE_MS = Limits().park_ms


def watch(
    bench: ServerBench, node: MemberId, prefix: bytes, after: int, flags: Flag = Flag.WAIT
) -> int:
    """Ask a node what changes; return the id of the question."""
    return bench.request(
        node,
        encode_watch(Watch(prefix, prefix_end(prefix), after)),
        consistency=Consistency.LINEARIZABLE,
        flags=flags,
        deadline_ms=WATCH_MS,
    )


def elected(limits: Limits | None = None) -> tuple[ServerBench, int]:
    """Return a bench that has a leader and the newest level, and the store's revision."""
    bench = ServerBench(3, limits, settings=Settings(level=NEWEST.number))
    bench.run_for(1000)
    put(bench, b"k")
    return bench, 2


def put(bench: ServerBench, *keys: bytes) -> None:
    """Write keys, and wait until every node has applied them."""
    for key in keys:
        bench.request(bench.leader(), encode_put(key, b"v"))
    bench.run_for(100)


def heard(bench: ServerBench, question: int) -> list[bytes]:
    """Return the keys that the only answer to a question is about."""
    reply = bench.only_answer(question)
    assert reply.code == Code.OK, reply
    return [event.key for event in decode_changes_result(reply.body).events]


def test_any_node_answers_as_soon_as_a_key_of_the_range_changes() -> None:
    bench, revision = elected()
    questions = {node: watch(bench, node, b"user/", revision) for node in bench.ids}
    put(bench, b"other", b"user")
    assert not any(bench.answers[question] for question in questions.values())
    put(bench, b"user/1")
    for node, question in questions.items():
        assert heard(bench, question) == [b"user/1"]
        assert bench.only_answer(question).member_id == node
        assert len(bench.servers[node].routing.watching) == 0


def test_what_changed_before_the_watch_arrived_is_reported_at_once() -> None:
    bench, revision = elected()
    put(bench, b"user/1", b"user/2")
    question = watch(bench, bench.follower(), b"user/", revision)
    bench.settle()
    assert heard(bench, question) == [b"user/1", b"user/2"]


def test_silence_ends_with_an_index_that_was_confirmed() -> None:
    """The answer promises that nothing happened until now."""
    bench, revision = elected()
    put(bench, b"other")
    question = watch(bench, bench.follower(), b"user/", revision)
    bench.run_for(WATCH_MS - 50)
    assert bench.answers[question] == []
    bench.run_for(100)
    answer = decode_changes_result(bench.only_answer(question).body)
    assert (answer.events, answer.through) == ([], revision + 1)


def test_node_that_is_cut_off_ends_its_watches() -> None:
    """It cannot know what happened since: the client asks another node."""
    bench, revision = elected()
    follower = bench.follower()
    questions = [watch(bench, follower, b"user/", revision)]
    bench.run_for(300)
    bench.cut = {follower}
    questions.append(watch(bench, follower, b"other/", revision))
    bench.run_for(PATIENCE_MS // 3)
    assert not any(bench.answers[question] for question in questions)
    bench.run_for(PATIENCE_MS)
    assert [bench.only_answer(one).code for one in questions] == [Code.UNAVAILABLE] * 2


def test_leader_that_is_cut_off_ends_its_watches() -> None:
    bench, revision = elected()
    leader = bench.leader()
    question = watch(bench, leader, b"user/", revision)
    bench.run_for(300)
    bench.cut = {leader}
    bench.run_for(2 * PATIENCE_MS)
    assert bench.only_answer(question).code == Code.UNAVAILABLE


def test_a_watch_survives_a_short_election() -> None:
    bench, revision = elected()
    follower = bench.follower()
    question = watch(bench, follower, b"user/", revision)
    bench.run_for(300)
    assert bench.servers[bench.leader()].transfer(follower, now_ms=bench.now_ms) is None
    bench.run_for(100)
    assert bench.leader() == follower
    put(bench, b"user/1")
    assert heard(bench, question) == [b"user/1"]


def test_one_key_and_any_range_can_be_watched() -> None:
    bench, revision = elected()
    node = bench.follower()
    questions = []
    for start, end in ((b"b", None), (b"b", b"bz"), (b"b", b""), (b"a", b"b")):
        body = encode_watch(Watch(start, end, revision))
        questions.append(
            bench.request(
                node, body, consistency=Consistency.LINEARIZABLE, flags=Flag.WAIT, deadline_ms=9000
            )
        )
    put(bench, b"ba")
    assert [len(bench.answers[one]) for one in questions] == [0, 1, 1, 0]
    put(bench, b"b")
    assert [len(bench.answers[one]) for one in questions] == [1, 1, 1, 0]


@pytest.mark.parametrize("count", [4, 300])
def test_many_watchers_leave_room_for_writes(count: int) -> None:
    """They have a limit of their own."""
    bench, revision = elected(Limits(max_waiting_requests=3))
    leader = bench.leader()
    questions = [watch(bench, leader, b"user/", revision) for _ in range(count)]
    codes = [[reply.code for reply in bench.answers[one]] for one in questions]
    assert codes == [[]] * 3 + [[Code.BUSY]] * (count - 3)
    put(bench, b"user/1")
    assert heard(bench, questions[0]) == [b"user/1"]


def test_answers_that_take_long_are_given_in_slices() -> None:
    """Other work of the node goes on in between."""
    bench, revision = elected()
    leader = bench.leader()
    put(bench, b"a", b"b", b"c")
    bench.slow_us = 3000
    questions = [watch(bench, leader, prefix, revision) for prefix in (b"a", b"b", b"c")]
    more = [bench.servers[leader].flush(now_ms=bench.now_ms) for _ in range(3)]
    assert more == [True, True, False]
    assert [heard(bench, one) for one in questions] == [[b"a"], [b"b"], [b"c"]]


def test_many_answers_leave_turn_by_turn() -> None:
    """Those that tell of a change, and those that tell of none."""
    bench, revision = elected()
    leader = bench.leader()
    put(bench, b"a")
    told = [watch(bench, leader, b"a", revision) for _ in range(MAX_ANSWERS + 1)]
    assert bench.servers[leader].flush(now_ms=bench.now_ms)
    assert sum(len(bench.answers[one]) for one in told) == MAX_ANSWERS
    assert not bench.servers[leader].flush(now_ms=bench.now_ms)
    silent = [watch(bench, leader, b"b", revision) for _ in range(MAX_ANSWERS + 1)]
    bench.run_for(WATCH_MS + 100)
    assert all(len(bench.answers[one]) == 1 for one in told + silent)


def test_only_a_watch_can_wait() -> None:
    bench, _ = elected()
    node = bench.follower()
    linearizable = Consistency.LINEARIZABLE
    read = bench.request(node, encode_get(b"k"), consistency=linearizable, flags=Flag.WAIT)
    write = bench.request(node, encode_put(b"k", b"v"), flags=Flag.WAIT)
    assert [bench.only_answer(one).code for one in (read, write)] == [Code.INVALID] * 2


def test_node_that_stops_ends_its_watches() -> None:
    bench, revision = elected()
    node = bench.follower()
    question = watch(bench, node, b"user/", revision)
    bench.servers[node].prepare_stop()
    assert bench.only_answer(question).code == Code.NOT_LEADER
    late = watch(bench, node, b"user/", revision)
    assert bench.only_answer(late).code == Code.NOT_LEADER


def test_node_below_the_level_of_watches_sends_the_client_elsewhere() -> None:
    """It may only have missed the entry that raised the level."""
    bench = ServerBench(3, settings=Settings(level=WITH_HISTORY - 1))
    bench.run_for(1000)
    put(bench, b"k")
    question = watch(bench, bench.follower(), b"k", 1)
    bench.settle()
    assert bench.only_answer(question).code == Code.UNAVAILABLE


# Subscriptions

SUBSCRIBE = Flag.WAIT | Flag.SUBSCRIBE


def parts(bench: ServerBench, subscription: int) -> list[tuple[list[bytes], bool]]:
    """Return the keys of each reply to a subscription, and whether it is the last one."""
    found = [decode_part(reply.body) for reply in bench.answers[subscription]]
    assert [part.number for part in found] == list(range(1, len(found) + 1))
    return [([e.key for e in decode_changes_result(p.body).events], p.is_last) for p in found]


def test_subscription_hears_each_change_and_ends_with_a_progress_mark() -> None:
    bench, revision = elected()
    node = bench.follower()
    subscription = watch(bench, node, b"user/", revision, SUBSCRIBE)
    for key in (b"user/1", b"other", b"user/2"):
        put(bench, key)
    bench.run_for(WATCH_MS)
    assert parts(bench, subscription) == [([b"user/1"], False), ([b"user/2"], False), ([], True)]
    assert len(bench.servers[node].routing.watching) == 0


def test_subscriber_that_never_asks_again_gets_a_limited_number_of_replies() -> None:
    bench, revision = elected()
    subscription = watch(bench, bench.leader(), b"k", revision, SUBSCRIBE)
    for _ in range(MAX_PARTS + 2):
        put(bench, b"k")
    assert parts(bench, subscription) == [([b"k"], False)] * (MAX_PARTS - 1) + [([b"k"], True)]


def test_subscriber_that_is_behind_gets_page_after_page_up_to_a_size() -> None:
    bench, revision = elected()
    for key in (b"a", b"b", b"c"):
        bench.request(bench.leader(), encode_put(key, bytes(600_000)))
    bench.run_for(100)
    subscription = watch(bench, bench.leader(), b"", revision, SUBSCRIBE)
    bench.run_for(10)
    assert parts(bench, subscription) == [([b"a"], False), ([b"b"], True)]


def test_node_that_is_cut_off_ends_its_subscriptions() -> None:
    bench, revision = elected()
    node = bench.follower()
    subscription = watch(bench, node, b"k", revision, SUBSCRIBE)
    put(bench, b"k")
    bench.cut = {node}
    bench.run_for(2 * PATIENCE_MS)
    assert [reply.code for reply in bench.answers[subscription]] == [Code.PART, Code.UNAVAILABLE]


def test_after_too_many_changes_to_look_through_old_and_new_watches_are_answered(monkeypatch):
    monkeypatch.setattr("zraft.node.server.reads.watches.MAX_REVISIONS", 1)
    bench, revision = ServerBench(1, settings=Settings(level=NEWEST.number)), 1
    bench.run_for(1000)
    old, other = (watch(bench, 1, prefix, revision) for prefix in (b"a", b"b"))
    bench.settle()
    for key in (b"a1", b"a2"):
        bench.request(1, encode_put(key, b"v"))
    new = watch(bench, 1, b"a", revision)  # in the turn that applies them
    bench.settle()
    assert heard(bench, old) == heard(bench, new) == [b"a1", b"a2"]
    assert not bench.answers[other]


@pytest.mark.parametrize("flags", [Flag.NONE, Flag.SUBSCRIBE, Flag.KEEP_ALIVE])
def test_a_machine_without_watches_refuses_them(flags):
    bench = ServerBench(1, machine=Bank)
    bench.run_for(1000)
    question = watch(bench, 1, b"k", 1, Flag.WAIT | flags)
    bench.settle()
    reply = bench.only_answer(question)
    assert (reply.code, b"no changes to wait for" in reply.body) == (Code.INVALID, True)
