"""Reads with witnesses, between a real client core and real servers (ADR 18)."""

import pytest

from tests.support.server_bench import CLUSTER
from tests.support.witness_bench import GET, WitnessBench, read_at_a_deposed_leader
from zraft.client.engine.confirmer_choice import SURVEY_ROUNDS
from zraft.client.engine.nodes import Member
from zraft.client.engine.read_confirmation import CONFIRM_TIMEOUT_MS
from zraft.core.model import ChangeKind
from zraft.errors import ZraftError
from zraft.machine.kv.commands import encode_put
from zraft.protocol.client import Code, Consistency, Flag, Request


def reads_without_peers(bench):
    """Return whether a read succeeds although no message between nodes arrives."""
    bench.cut = set(bench.ids)
    value = bench.read()
    bench.cut = set()
    bench.run_for(100)
    bench.exchange()
    return value is not None


def held_read(bench):
    """Start a read; return it and its only witness's answer, which the client has not got."""
    bench.mute = set(bench.asked())
    read = bench.submit()
    bench.exchange()
    ((key, answer),) = bench.to_client
    bench.to_client, bench.mute = [], set()
    assert bench.value(read) is None
    return read, key, answer


@pytest.mark.parametrize("nodes", range(1, 8))
def test_a_read_asks_just_enough_witnesses_and_no_node_asks_another(nodes):
    bench = WitnessBench(nodes).warm_up()
    assert reads_without_peers(bench)
    assert len({*bench.asked()} - {bench.leader()}) == len(bench.asked()) == nodes // 2


@pytest.mark.parametrize("nodes", [3, 5, 7])
def test_one_witness_that_knows_better_stops_a_deposed_leader(nodes):
    assert read_at_a_deposed_leader(nodes) in {None, b"new"}


def test_the_reads_of_one_frame_share_a_request_to_witnesses():
    bench = WitnessBench().warm_up()
    bench.sent = []
    reads = [bench.submit() for _ in range(100)]
    bench.exchange()
    assert {bench.value(read) for read in reads} == {b"old"}
    assert len(bench.asked()) == 1


def test_a_client_that_reads_rarely_or_at_one_node_uses_read_index():
    bench = WitnessBench()
    for _ in range(SURVEY_ROUNDS - 1):
        assert (bench.read(), bench.asked()) == (b"old", [])
    bench.warm_up()
    assert (bench.read(target=f"n{bench.leader()}"), len(bench.sent)) == (b"old", 1)
    assert not bench.sent[0][1].flags
    single = WitnessBench(keys=[-1])
    assert [(single.read(), single.asked()) for _ in range(50)] == [(b"old", [])] * 50


def test_bare_endpoints_become_witnesses():
    assert reads_without_peers(WitnessBench(keys=[-1, -2, -3]).warm_up(100))


def test_one_member_at_two_endpoints_counts_once():
    bench = WitnessBench(5, keys=[-1, -2, -3])
    bench.wires = {-1: bench.leader(), -2: bench.follower(), -3: bench.follower()}
    assert not reads_without_peers(bench.warm_up(100))


def test_a_connection_that_now_leads_to_another_witness_counts_once():
    bench = WitnessBench(5).warm_up()
    first, second = bench.asked()
    bench.wires = {second: first}
    bench.depose(first)
    assert bench.read() is None


def run_as(bench, member, incarnation, process):
    bench.servers[member].routing.client_confirmed.process_id = incarnation << 32 | process


@pytest.mark.parametrize(
    ("incarnation", "process"), [(4, 9), (5, 9), (0, 0)], ids=["rolled back", "copy", "older zraft"]
)
@pytest.mark.parametrize("is_interrupted", [False, True])
def test_a_process_that_its_peers_would_drop_is_no_witness(incarnation, process, is_interrupted):
    bench = WitnessBench()
    for member in bench.ids:
        run_as(bench, member, 5, 7)
    (witness,) = bench.warm_up().asked()
    run_as(bench, witness, incarnation, process)
    bench.wires = dict.fromkeys(set(bench.ids) - {bench.leader()}, witness)
    if is_interrupted:
        bench.client.restart(bench.client_ms)
    assert not reads_without_peers(bench)
    assert not reads_without_peers(bench.warm_up())


def test_a_restarted_node_is_a_witness_at_once():
    bench = WitnessBench().warm_up()
    for incarnation, process in ((1, 9), (2, 7)):
        run_as(bench, *bench.asked(), incarnation, process)
        assert reads_without_peers(bench)


def test_learners_are_no_witnesses_and_a_client_follows_changes():
    bench = WitnessBench(5).warm_up()
    former = bench.asked()
    bench.change(bench.leader(), ChangeKind.DEMOTE, former)
    bench.run_for(500)
    assert not reads_without_peers(bench)
    assert reads_without_peers(bench.warm_up())
    assert len(bench.asked()) == 1
    assert bench.asked()[0] not in former


@pytest.mark.parametrize(
    "changed",
    [
        {"term": 99},
        {"term": 0},
        {"leader": 0},  # restarted, perhaps from a copy
        {"member_id": 99},
        {"code": Code.UNSUPPORTED},
        {"code": Code.NOT_LEADER},
    ],
    ids=str,
)
def test_any_other_answer_of_a_witness_means_read_index_at_once(changed):
    bench = WitnessBench().warm_up()
    read, key, answer = held_read(bench)
    bench.put(b"new")
    bench.client.on_replies(key, CLUSTER, [answer._replace(**changed)], bench.client_ms)
    bench.exchange()
    assert bench.value(read) == b"new"
    assert reads_without_peers(bench)
    assert key not in bench.asked()


def test_an_answer_from_another_cluster_confirms_nothing():
    bench = WitnessBench().warm_up()
    read, key, answer = held_read(bench)
    bench.client.on_replies(key, b"another!", [answer], bench.client_ms)
    bench.exchange()
    assert bench.value(read) is None
    bench.client.on_replies(key, CLUSTER, [answer], bench.client_ms)
    bench.exchange()
    assert bench.value(read) == b"old"


def test_a_deposed_leader_does_not_even_refuse_a_query():
    bench = WitnessBench().warm_up()
    refused = bench.submit(b"no query")
    bench.exchange()
    assert isinstance(bench.ended[refused], ZraftError)
    bench.depose()
    waiting = bench.submit(b"no query")
    bench.exchange()
    assert waiting not in bench.ended


@pytest.mark.slow
def test_paused_witnesses_cost_one_delay_each_and_return_later():
    bench = WitnessBench().warm_up()
    bench.deaf = set(bench.ids) - {bench.leader()}
    delayed = 0
    for _ in range(500):
        read = bench.submit()
        bench.exchange(10)
        if read not in bench.ended:
            delayed += 1
            assert bench.client.next_deadline_ms() == bench.client_ms + CONFIRM_TIMEOUT_MS
            bench.exchange(CONFIRM_TIMEOUT_MS)
        assert bench.value(read) == b"old"
    assert delayed == 2
    assert len(bench.client.confirmation._open) <= 3
    bench.deaf = set()
    assert reads_without_peers(bench.warm_up())


def test_a_far_witness_is_replaced_although_it_is_never_late():
    bench = WitnessBench().warm_up()
    far = set(bench.asked())
    for _ in range(300):
        bench.mute = far
        value = bench.read()
        bench.mute = set()
        bench.exchange(CONFIRM_TIMEOUT_MS // 2)
    assert value == b"old"


def test_a_stopping_witness_is_left_alone():
    bench = WitnessBench().warm_up()
    (witness,) = bench.asked()
    bench.servers[witness].prepare_stop()
    assert bench.read() == b"old"
    assert reads_without_peers(bench)
    assert witness not in bench.asked()


def test_a_removed_or_lost_witness_is_not_asked():
    bench = WitnessBench(5).warm_up()
    removed, lost = bench.asked()
    bench.client.on_members([Member(key, f"n{key}", "") for key in bench.ids if key != removed])
    bench.client.on_disconnected(lost, bench.client_ms)
    assert reads_without_peers(bench)
    assert not {removed, lost} & {*bench.asked()}


def test_witnesses_serve_the_next_leader_too():
    bench = WitnessBench().warm_up()
    old = bench.leader()
    bench.servers[old].transfer(now_ms=bench.now_ms)
    bench.run_for(200)
    assert bench.leader() != old
    assert [bench.read(), bench.read()] == [b"old", b"old"]
    assert reads_without_peers(bench)


def test_an_interrupted_client_repeats_a_held_read():
    bench = WitnessBench().warm_up()
    read, _, _ = held_read(bench)
    bench.client.restart(bench.client_ms)
    bench.exchange()
    assert bench.value(read) == b"old"


# The leader's conditions


def between_commit_and_apply():
    """Return a bench whose leader has committed `new` and not applied it, and that leader."""
    bench = WitnessBench()
    leader = bench.servers[bench.leader()]
    bench.request(bench.leader(), encode_put(b"k", b"new"))
    while leader.raft.commit_index == leader.applied_index:
        for server in bench.servers.values():
            server.flush(now_ms=bench.now_ms)
        network, bench.network = bench.network, []
        for message in network:
            bench.servers[message.dst].on_message(message, now_ms=bench.now_ms)
    return bench, leader


def witnessed(bench, server, body=GET):
    request = Request(999, 0, 0, 0, 1000, Consistency.LINEARIZABLE, Flag.CLIENT_CONFIRMED, body)
    server.on_requests(b"client", [request], now_ms=bench.now_ms)
    return bench.answers[999]


def test_a_read_between_commit_and_apply_is_answered_in_the_same_turn():
    bench, leader = between_commit_and_apply()
    answers = witnessed(bench, leader)
    assert answers == []
    leader.flush(now_ms=bench.now_ms)
    assert [(reply.code, b"new" in reply.body) for reply in answers] == [(Code.UNCONFIRMED, True)]


def test_a_read_that_was_put_off_is_not_lost_with_the_leadership():
    bench, leader = between_commit_and_apply()
    answers = witnessed(bench, leader)
    leader.step_down(now_ms=bench.now_ms)
    bench.run_for(600)
    assert [(reply.code, b"new" in reply.body) for reply in answers] == [(Code.OK, True)]


def test_a_refused_query_that_was_put_off_takes_read_index():
    bench, leader = between_commit_and_apply()
    answers = witnessed(bench, leader, b"no query")
    bench.run_for(5)
    assert [reply.code for reply in answers] == [Code.INVALID]


def test_a_new_leader_answers_nothing_before_it_has_committed_in_its_term():
    bench = WitnessBench()
    heir = bench.servers[bench.follower()]
    bench.servers[bench.leader()].transfer(bench.follower(), now_ms=bench.now_ms)
    while heir.raft.state.leadership is None:
        for server in bench.servers.values():
            server.flush(now_ms=bench.now_ms)
            server.send_commits()
        network, bench.network = bench.network, []
        for message in network:
            bench.servers[message.dst].on_message(message, now_ms=bench.now_ms)
    answers = witnessed(bench, heir)
    bench.run_for(100)
    assert [reply.code for reply in answers] == [Code.OK]
