"""A gateway's client reads with witnesses, and still shares the fate of its own node."""

from random import Random

import pytest

from tests.support.server_bench import CLUSTER
from tests.support.witness_bench import GET, WitnessBench
from zraft.client.engine.home import RECALL_MS, HomeCore
from zraft.client.engine.nodes import Member
from zraft.core.model import ChangeKind
from zraft.faults.links import LinkFaultSet
from zraft.machine.kv.commands import encode_put
from zraft.protocol.client import EXEMPT, Code, Consistency, Flag, Reply


class HomeBench(WitnessBench):
    routing_id = EXEMPT

    def __init__(self, nodes=3, *, leads=False, is_old=False):
        super().__init__(nodes)
        self.home = self.leader() if leads else max({*self.ids} - {self.leader()})
        keys = sorted(self.ids, key=lambda key: key != self.home)
        members = [Member(key, f"n{key}", "") for key in keys]
        self.client = HomeCore(members, rng=Random(1), cluster=CLUSTER)
        for server in self.servers.values():
            server.routing.client_confirmed.links = LinkFaultSet()
            server.routing.client_confirmed.process_id = 0 if is_old else 1
        self.warm_up(100)

    def submit(self, body=GET, flags=Flag.CLIENT_CONFIRMED):
        return super().submit(body, flags=flags)

    def served(self):
        """Return where the attempts of the last request went."""
        return [key for key, one in self.sent if one.consistency != Consistency.QUESTION]

    def isolate(self, member):
        self.side = {member}
        self.servers[member].routing.client_confirmed.links.isolate()


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [2, 3, 5])
@pytest.mark.parametrize("leads", [True, False])
def test_the_leader_answers_without_its_peers_and_home_takes_part(nodes, leads):
    bench = HomeBench(nodes, leads=leads)
    bench.side = {bench.leader()}
    assert bench.read() == b"old"
    assert bench.served() == [bench.leader()]
    assert leads or bench.home in bench.asked()


def test_all_other_requests_stay_at_home_even_if_it_is_silent():
    bench = HomeBench()
    bench.deaf = {bench.home}
    assert bench.read(flags=Flag.NONE) is None
    for body, consistency in (GET, Consistency.STALE), (encode_put(b"k", b""), Consistency.WRITE):
        bench.client.submit(body, consistency, timeout_ms=5000, now_ms=bench.client_ms)
    for _ in range(10):
        bench.exchange(400)
    assert bench.served() == [bench.home] * 3, "home may still hold all of them"


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("leads", [True, False])
@pytest.mark.parametrize("fault", ["home is isolated", "the leader is isolated", "home hangs"])
@pytest.mark.parametrize("in_survey", [True, False])
def test_no_read_passes_that_read_index_would_hold_up(nodes, leads, fault, in_survey):
    bench = HomeBench(nodes, leads=leads)
    if fault == "home hangs":
        bench.deaf = {bench.home}
    else:
        bench.isolate(bench.home if fault == "home is isolated" else bench.leader())
    if in_survey:
        bench.client.confirmation.choice.survey_rounds = 0
        bench.exchange(2000)
    reads = []
    for _ in range(20):
        reads.append(bench.submit())
        bench.exchange(20)
    assert {*map(bench.value, reads)} == {None}


def test_a_leader_that_confirms_a_read_by_itself_does_not_speak_for_home():
    bench = HomeBench()
    bench.servers[bench.leader()].routing.client_confirmed.links.isolate([bench.home])
    bench.side = {bench.home}
    assert bench.read() is None
    assert bench.served() == [bench.leader(), bench.home]


def test_no_read_is_newer_than_what_home_has_applied():
    bench = HomeBench()
    bench.side = {bench.home}
    bench.put(b"new")
    read = bench.submit()
    bench.exchange()
    assert bench.value(read) is None
    bench.side = set()
    bench.run_for(1000)
    bench.exchange(1)
    bench.exchange(500)
    assert bench.value(read) == b"new"


def test_home_proves_its_progress_again_on_a_new_connection():
    bench = HomeBench()
    bench.client.on_disconnected(bench.home, bench.client_ms)
    bench.client.on_connected(bench.home, bench.client_ms)
    assert bench.read() == b"old"
    assert bench.served() == [bench.home]


def test_a_read_that_is_at_the_leader_when_home_reconnects_is_recalled():
    bench = HomeBench()
    bench.sent, bench.mute = [], {bench.leader()}
    read = bench.submit()
    bench.exchange()
    bench.client.on_disconnected(bench.home, bench.client_ms)
    bench.client.on_connected(bench.home, bench.client_ms)
    bench.mute = set()
    bench.exchange()
    assert bench.value(read) == b"old"
    assert bench.served() == [bench.leader(), bench.home]


def test_an_answer_that_home_only_relays_proves_no_progress():
    bench = HomeBench()
    bench.side = {bench.home}
    bench.put(b"new")
    state = bench.servers[bench.leader()].raft.state
    for _ in range(2):
        read = bench.submit(flags=Flag.NONE)
        bench.client.outgoing(bench.client_ms)
        reply = Reply(read, Code.OK, state.me, state.term, state.commit_index, state.me, b"")
        bench.client.on_replies(bench.home, CLUSTER, [reply], bench.client_ms)
    assert bench.read() is None


def test_reads_stay_at_home_while_the_log_grows():
    bench, served = HomeBench(), []
    for value in (b"1", b"2", b"3"):
        bench.put(value)
        assert bench.read() == value
        served.append(bench.served())
    assert served == [[bench.leader(), bench.home], [bench.home], [bench.home]]
    assert [bench.read(), bench.read()] == [b"3", b"3"]
    assert bench.served() == [bench.leader()]


def test_a_read_does_not_wait_for_a_leader_that_only_home_can_reach():
    bench = HomeBench()
    bench.deaf = {bench.leader()}
    read = bench.submit()
    bench.exchange()
    assert bench.client.next_deadline_ms() <= bench.client_ms + RECALL_MS
    bench.exchange(RECALL_MS)
    assert bench.value(read) == b"old"
    assert [bench.read() for _ in range(5)] == [b"old"] * 5


def test_a_deposed_leader_and_home_confirm_nothing():
    bench = HomeBench(5)
    bench.depose(bench.home)
    assert bench.read() is None


@pytest.mark.slow
def test_a_learner_reads_for_itself():
    bench = HomeBench(5)
    bench.change(bench.leader(), ChangeKind.DEMOTE, [bench.home])
    bench.run_for(500)
    assert bench.warm_up().read() == b"old"
    assert bench.served() == [bench.home]


@pytest.mark.parametrize("leads", [True, False])
def test_a_home_from_before_0_6_0_uses_read_index(leads):
    bench = HomeBench(leads=leads, is_old=True)
    bench.side = {bench.home}
    assert bench.read() is None


def test_a_read_at_the_leader_is_recalled_and_not_kept_alive_after_a_pause():
    bench = HomeBench()
    bench.servers[bench.leader()].routing.client_confirmed.links.isolate([bench.home])
    bench.side, bench.mute = {bench.home}, {bench.leader()}
    read = bench.submit()
    bench.exchange()
    bench.exchange(1500)
    bench.mute = set()
    bench.exchange()
    assert bench.value(read) is None
