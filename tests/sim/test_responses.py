"""Late frames, and the checks that a response counts only for its own request."""

from itertools import pairwise

import pytest

from tests.support.sim_worlds import MS, hand_over, make_plan, make_world, roles, run
from zraft.client.engine.read_confirmation import ReadConfirmation
from zraft.core import election, replication
from zraft.core.model import Settings
from zraft.machine.replica import Replica
from zraft.node.server.reads.answers import ReadAnswers
from zraft.node.server.writes.forwards import Forwards
from zraft.protocol.client import Code
from zraft.protocol.voters import incarnation_of
from zraft.testing.planted_bugs.catalog import planted
from zraft.testing.sim.listener import Listener
from zraft.testing.sim.runner import Simulation
from zraft.testing.sim.trace import Violation


class Wire(Listener):
    """Records the messages of one link, once `link` is set."""

    def __init__(self):
        self.link, self.sent, self.arrived = None, {}, []

    def on_world(self, world):
        self.scheduler = world.scheduler

    def on_sent(self, message):
        if (message.src, message.dst) == self.link:
            self.sent[id(message)] = message, self.scheduler.now_us

    def on_arrived(self, message):
        if id(message) in self.sent:
            self.arrived.append((id(message), self.scheduler.now_us - self.sent[id(message)][1]))


@pytest.mark.slow
def test_a_backlog_keeps_the_order_and_loses_nothing_even_on_a_bad_link():
    wire = Wire()
    world = make_world(wire, fifo=False)
    leader, follower, _ = roles(world)
    wire.link = leader.member_id, follower.member_id
    link = world.network.links[leader.member_id][follower.member_id]
    link.drop = link.duplicate = link.reorder = 0.5
    link.backlog.delay_us = 1000 * MS
    run(world, 500)
    drains_us = world.network.end_backlogs()
    run(world, 500)
    wire.link = None
    world.scheduler.run_until(drains_us)
    assert [key for key, _ in wire.arrived] == [*wire.sent]
    ages_us = [age_us for _, age_us in wire.arrived]
    assert 1000 * MS < ages_us[0] <= max(ages_us) < 1002 * MS
    assert ages_us[-1] < 600 * MS, "what was sent after its end only waits for the rest"


def lead_again_behind_a_backlog(*, slow_responses=False):
    """Let a leader return while its link with a follower is a second behind."""
    world = make_world()
    leader, late, other = roles(world)
    ends = [late.member_id, leader.member_id]
    src, dst = ends if slow_responses else reversed(ends)
    world.network.links[src][dst].backlog.delay_us = 1000 * MS
    run(world, 200)
    hand_over(world, leader, other)
    hand_over(world, other, leader)
    run(world, 1000)
    return world.scene.marks.counts


@pytest.mark.slow
def test_an_old_refusal_is_found_although_its_round_would_not_fit(monkeypatch):
    """The leader's half of the fix is checked alone too: older followers lack the other half."""
    marks = lead_again_behind_a_backlog()
    assert marks["led_again"]
    assert marks["old_refusal_at_leader"]
    assert marks["message_very_late"]
    complaint = "in term 3 .* request of term 1 .* has acknowledged round"
    with planted("old-refusal-confirms-round"), pytest.raises(Violation, match=complaint):
        lead_again_behind_a_backlog()
    monkeypatch.setattr(replication, "_rejects_log", lambda _: True)  # refusals carry round 0
    with pytest.raises(Violation, match=complaint):
        lead_again_behind_a_backlog()


@pytest.mark.slow
def test_an_acknowledgement_of_an_earlier_term_is_found(monkeypatch):
    lead_again_behind_a_backlog(slow_responses=True)
    sound = replication.on_append_entries_response

    def ignore_the_term(st, m):
        sound(st, m._replace(term=max(m.term, st.term)))

    monkeypatch.setattr(replication, "on_append_entries_response", ignore_the_term)
    with pytest.raises(Violation, match="counts a response to its request of term 1"):
        lead_again_behind_a_backlog(slow_responses=True)


def campaign_twice_behind_a_backlog():
    """Let the vote for a node's first election arrive during its second."""
    world = make_world(settings=Settings(pre_vote=False, check_quorum=False), clients=0)
    leader, candidate, voter = roles(world)
    world.restarts = False
    leader.crash(power=False)
    world.network.links[voter.member_id][candidate.member_id].backlog.delay_us = 50 * MS
    for _ in range(2):
        assert candidate.server.campaign(now_ms=candidate.now_ms())
        candidate.maybe_iteration()
        run(world, 30)


def test_a_vote_of_an_earlier_term_is_found(monkeypatch):
    campaign_twice_behind_a_backlog()
    sound = election.on_request_vote_response

    def ignore_the_term(st, m):
        sound(st, m if m.term > st.term else m._replace(term=st.term, vote_term=st.term))

    monkeypatch.setattr(election, "on_request_vote_response", ignore_the_term)
    with pytest.raises(Violation, match=r"counts a response .* it is a leader"):
        campaign_twice_behind_a_backlog()


def read_in_two_processes():
    world = make_world(scatter=1.0)
    roles(world)[1].crash(power=False)
    run(world, 600)


@pytest.mark.slow
def test_a_read_id_of_an_earlier_process_is_found_without_a_late_answer():
    read_in_two_processes()
    with planted("read-ids-restart"), pytest.raises(Violation, match="uses read id 1 in process 2"):
        read_in_two_processes()


def test_a_forwarded_id_that_is_used_again_is_found(monkeypatch):
    make_world(scatter=1.0)
    sound = Forwards.remove

    def start_over_when_empty(self, ticket):
        sound(self, ticket)
        self._next_id = self._next_id if len(self) else 1

    monkeypatch.setattr(Forwards, "remove", start_over_when_empty)
    with pytest.raises(Violation, match="forwards two requests as"):
        make_world(scatter=1.0)


def test_a_read_index_that_has_the_id_of_an_earlier_one_is_found(monkeypatch):
    sound = ReadConfirmation.begin

    def ask_with_one_id(self, node, now_ms):
        self._new_id = lambda: 1
        return sound(self, node, now_ms)

    monkeypatch.setattr(ReadConfirmation, "begin", ask_with_one_id)
    with pytest.raises(Violation, match="a client sends two requests"):
        make_world()


def read_with_slow_witnesses():
    """Let a client read often, while the answers of both followers take 8 ms."""
    world = make_world(processes=8)
    for follower in roles(world)[1:]:
        world.clients[0].back[follower.member_id].backlog.delay_us = 8 * MS
    run(world, 500)
    return world.scene.marks.counts


@pytest.mark.slow
def test_a_witness_of_an_earlier_read_is_found_without_a_stale_value():
    assert read_with_slow_witnesses()["witnessed_read"]
    with (
        planted("read-shares-an-earlier-question"),
        pytest.raises(Violation, match=r"confirming voters are only \[\]"),
    ):
        read_with_slow_witnesses()


@pytest.mark.slow
def test_a_client_adopts_the_new_process_of_a_restarted_witness():
    world = make_world()
    known = world.clients[0]._core.confirmation._nodes.processes
    witness = world.nodes[next(iter(known))]
    assert incarnation_of(known[witness.member_id]) == 1
    for follower in roles(world)[1:]:
        follower.crash(power=False)
    run(world, 3000)
    assert incarnation_of(max(known.values())) == 2
    assert world.scene.marks.counts["witness_restarted"]


@pytest.mark.slow
def test_slow_and_cut_clients_recover():
    faults = (("slow-client", 1.0), ("cut-client", 1.0))
    plan = make_plan(faults=faults, fault_gap_us=100 * MS, scatter=0.3, watchers=2)
    outcome = Simulation(plan, time_s=3.0).run()
    assert outcome.violations == []
    assert outcome.marks["client_frame_late"]
    assert outcome.marks["client_frame_lost"]


def test_no_operation_begins_in_an_idle_stretch():
    world = make_world()
    assert world.client_faults.idle(1000 * MS)
    run(world, 1200)
    starts_us = [operation.invoke_us for operation in world.history.operations]
    assert max(later - earlier for earlier, later in pairwise(starts_us)) >= 1000 * MS
    assert world.scene.marks.counts["idle_stretch"] == 1


def delete_many_under_faults():
    plan = make_plan(faults=(("bulk-delete", 1.0),), step_us=30 * MS)
    return Simulation(plan, time_s=2.0).run()


@pytest.mark.slow
def test_reads_and_crashes_meet_a_bulk_delete_and_half_of_one_is_found(monkeypatch):
    outcome = delete_many_under_faults()
    assert outcome.violations == []
    assert outcome.marks["read_mid_entry"]
    assert outcome.marks["crash_mid_entry"]

    def query_at_any_time(self, request):
        return Code.OK, self.machine.query(self.applied, request)

    def answer_at_once(self, ticket, now_ms):
        self._query(ticket, now_ms)
        return True

    monkeypatch.setattr(Replica, "query", query_at_any_time)
    monkeypatch.setattr(ReadAnswers, "answer_stale", answer_at_once)
    assert "half of a bulk delete" in delete_many_under_faults().violations[0]
