"""A result is answered only once a quorum has recorded it, and no later quorum contradicts it."""

from contextlib import closing

import pytest

from tests.support import server_bench
from tests.support.deploys import FORMS, HIGHER_FEE, Nodes
from zraft.core.messages import DigestReport
from zraft.core.model import ChangeKind, MemberChange, MemberInfo
from zraft.errors import StorageError
from zraft.machine.kv.commands import encode_put
from zraft.machine.levels import NEWEST
from zraft.node.server.user_code.verification import apply_limit, verifier
from zraft.node.server.user_code.verification.ties import Tie
from zraft.node.server.user_code.verification.votes import Votes
from zraft.storage.settled import VerifiedDigest, VerifiedDigestFile
from zraft.testing.planted_bugs.catalog import PLANTED_BUGS
from zraft.testing.planted_bugs.patches import Patch, patched

pytestmark = pytest.mark.slow

OTHER_FEE = "amount + 1", "amount + 9"
BY_CHANCE = "amount + 1", "amount + __import__('uuid').uuid4().int % 2**40"


class Voters(Nodes):
    """Node 1 leads, and a snapshot has a total of 11. Reports arrive only if `passes` says so."""

    def __init__(self, size=3, form=FORMS[0]):
        self.passes = lambda report: True
        self.lost = []
        super().__init__(form, size, NEWEST.number)
        self.lead(1)
        assert self.call("pay", 10) == 11
        for server in self.live:
            server.snapshots.request()
        self.run_for(500)

    def _server(self, *arguments):
        server = super()._server(*arguments)
        on_message = server.on_message

        def receive(message, *, now_ms):
            if type(message) is not DigestReport or self.passes(message):
                on_message(message, now_ms=now_ms)
            else:
                self.lost.append(message)

        server.on_message = receive
        return server

    def restart_with(self, edits, *nodes, is_seen=False):
        self.hides_edits = not is_seen
        self.install(*edits)
        self.start(*nodes)

    def elect(self, node):
        assert self.servers[node].campaign(now_ms=self.now_ms)
        self.settle()
        assert self.leader() == node

    def seen(self, *nodes):
        """Return the totals with which these nodes answer a stale read."""
        requests = [*map(self.read_stale, nodes)]
        self.run_for(100)
        return {self.result("read", one) for one in requests if self.results_of(one)}

    def change(self, kind, *members):
        steps = [MemberChange(kind, MemberInfo(member, "")) for member in members]
        assert self.first.raft.change_members(steps, now_ms=self.now_ms).index


@pytest.fixture
def events(monkeypatch):
    found = []
    monkeypatch.setattr(server_bench, "ignore", lambda name, /, **rest: found.append((name, rest)))
    return found


@pytest.fixture
def nodes(events):
    with closing(Voters()) as nodes:
        yield nodes


# Each scene returns the totals that clients have seen after the second payment.


def lose_the_leader_as_it_answers(nodes):
    seen = {nodes.pay_unannounced()}
    nodes.down.add(1)
    nodes.restart_with([HIGHER_FEE], 2, 3)
    nodes.run_for(4000)
    return seen | nodes.seen(2, 3)


def lose_a_follower_that_has_voted(nodes):
    nodes.passes = lambda report: not report.vote_index and report.dst != 3
    nodes.send("pay", 1)
    nodes.run_for(20)
    seen = nodes.seen(2)
    nodes.down.add(2)
    nodes.passes = lambda report: True
    nodes.restart_with([HIGHER_FEE], 1, 3)
    nodes.run_for(4000)
    return seen | nodes.seen(1, 3)


def ask_a_bound_follower_for_a_promise(nodes):
    nodes.passes = lambda report: report.dst != 3
    seen = {nodes.pay_unannounced()}
    nodes.down.add(1)
    nodes.passes = lambda report: True
    nodes.restart_with([HIGHER_FEE], 2, is_seen=True)
    nodes.restart_with([OTHER_FEE], 3)
    nodes.elect(3)
    nodes.run_for(4000)
    return seen | nodes.seen(2, 3)


def deliver_a_vote_that_a_later_leader_has_replaced(nodes):
    nodes.passes = lambda report: not report.vote_index > nodes.record(1).index
    nodes.send("pay", 1)
    nodes.run_for(20)
    late = next(report for report in nodes.lost if (report.src, report.dst) == (2, 1))

    # All have answered node 2, and so the votes are void. Node 1 does not hear the outcome.
    index = late.vote_index
    nodes.passes = lambda one: one.dst != 1 or max(one.promise_index, one.claim_index) < index
    nodes.restart_with([OTHER_FEE], 1)
    nodes.restart_with([HIGHER_FEE], 2, 3)
    nodes.elect(2)
    nodes.run_for(2000)
    seen = nodes.seen(2, 3)
    assert seen == {17}

    nodes.passes = lambda report: report.dst != 1 or report is late
    nodes.restart_with([], 1)
    nodes.run_for(100)
    nodes.lead(1)
    nodes.servers[1].on_message(late, now_ms=nodes.now_ms)
    nodes.run_for(2000)
    return seen | nodes.seen(1)


def count_any_term(self, *arguments, count=Votes.count):
    for peer in self._reports.by_member.values():
        peer.report = peer.report._replace(term=self._st.term)
    return count(self, *arguments)


BUGS = {
    "unrecorded vote": (lose_the_leader_as_it_answers, PLANTED_BUGS["vote-not-recorded"].patches),
    "follower counts": (
        lose_a_follower_that_has_voted,
        PLANTED_BUGS["follower-counts-votes"].patches,
    ),
    "vote of another term": (
        deliver_a_vote_that_a_later_leader_has_replaced,
        [Patch(Votes, "count", count_any_term)],
    ),
    "promise over a conflicting vote": (
        ask_a_bound_follower_for_a_promise,
        [Patch(Tie, "_is_free", lambda *_: True)],
    ),
}


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("bug", BUGS)
def test_a_result_changes_only_with_a_planted_bug(bug):
    scene, patches = BUGS[bug]
    with closing(Voters()) as nodes:
        assert len(scene(nodes)) == 1
    with patched(patches), closing(Voters()) as nodes:
        assert len(scene(nodes)) == 2


# Cost


@pytest.mark.parametrize(("batch", "is_parallel"), [(1, False), (16, True)])
def test_in_a_burst_a_follower_computes_a_long_batch_beside_its_leader(nodes, batch, is_parallel):
    def pay():
        for _ in range(batch):
            nodes.send("pay", 1)
        nodes.settle()

    def send(messages):
        if nodes.first.applied_index == applied_index:  # all that it says later is lost
            nodes.network.extend(messages)

    st = nodes.first.raft.state
    st.settings = st.settings._replace(thrifty=True)
    for _ in range(2 * st.settings.burst_commits):
        pay()
    assert st.leadership.burst.is_deferring
    applied_index, nodes.first.peers.send = nodes.first.applied_index, send
    pay()
    assert nodes.first.applied_index == applied_index + batch
    furthest = max(nodes.servers[node].applied_index for node in (2, 3))
    assert furthest == applied_index + batch * is_parallel


# Records


@pytest.mark.parametrize("node", [1, 2], ids=["leader", "follower"])
def test_what_a_node_could_not_record_does_not_count(nodes, monkeypatch, node):
    def write(file, verified, write=VerifiedDigestFile.write):
        if file.path.parent.name == f"n{node}":
            raise StorageError("planted")
        write(file, verified)

    nodes.down.add(3)
    monkeypatch.setattr(VerifiedDigestFile, "write", write)
    request = nodes.send("pay", 1)
    with pytest.raises(StorageError, match="planted"):
        nodes.settle()
    assert not nodes.answers[request]
    assert not any(type(one) is DigestReport and one.src == node for one in nodes.network)


def test_a_vote_for_an_entry_that_a_rescue_has_cut_off_binds_nobody(nodes):
    nodes.down.add(3)
    file, raft = nodes._record_file(2), nodes.first.raft
    file.vote = VerifiedDigest(raft.last_id.index + 50, raft.term, 7)
    file.replace(file.verified, file.build)
    nodes.start(1, 2)
    nodes.run_for(2500)
    assert nodes.call("pay", 1) == 13


def test_a_vote_that_its_members_own_decision_has_replaced_does_not_count(nodes, monkeypatch):
    nodes.passes = lambda report: report.dst == 2
    for _ in range(2):
        nodes.send("pay", 1)
        nodes.run_for(20)
    index = nodes._record_file(2).vote.index
    assert index == nodes.first.applied_index > nodes.first.settled_index

    # All have answered node 2, which overrules its own vote. Node 1 does not hear the outcome.
    nodes.passes = lambda one: one.dst != 1 or max(one.promise_index, one.claim_index) < index
    for node, edit in enumerate([OTHER_FEE, HIGHER_FEE, BY_CHANCE], 1):
        nodes.restart_with([edit], node)
    nodes.elect(2)
    nodes.run_for(2000)
    assert nodes.seen(2, 3) == {23}

    # Node 1 leads with the first code, and has replayed as far as that vote, but not the claim.
    for module in apply_limit, verifier:
        monkeypatch.setattr(module, "WINDOW", 1)
    nodes.passes = lambda report: report.dst != 1
    nodes.restart_with([], 1)
    nodes.run_for(200)
    nodes.lead(1)
    assert nodes.first.applied_index == index
    request = nodes.read_stale(1)
    nodes.passes = lambda report: True
    nodes.run_for(2000)
    assert not nodes.results_of(request)
    assert nodes.totals() == {1: 23, 2: 23, 3: 23}


# Nodes that differ


@pytest.mark.parametrize("odd", [1, 3], ids=["leader", "follower"])
def test_the_odd_node_names_the_first_command_that_differs(nodes, odd):
    nodes.restart_with([HIGHER_FEE], odd)
    nodes.run_for(1000)
    nodes.lead(1)
    index = nodes.first.applied_index + 2
    for call in ["idle"], ["pay", 1], ["idle"]:
        nodes.send(*call)
    nodes.run_for(1000)
    texts = {node: nodes.verifier(node).findings.odd_result for node in nodes.ids}
    assert f"gives entry {index} (the command Till.pay) another result than" in texts.pop(odd)
    assert {*texts.values()} == {""}
    assert nodes.totals() == {1: 13, 2: 13, 3: 13}


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("size", [2, 3, 5])
@pytest.mark.parametrize("form", [FORMS[0], FORMS[2]], ids=str)
def test_a_command_that_draws_a_number_has_one_result_and_stops_no_node(events, form, size):
    with closing(Voters(size, form)) as nodes:
        nodes.restart_with([BY_CHANCE], *nodes.ids)
        nodes.run_for(1000)
        for _ in range(3):
            request = nodes.send("pay", 1)
            nodes.run_for(1000)
            assert nodes.totals() == dict.fromkeys(nodes.ids, nodes.result("pay", request))
        imposed = [fields["entry"] for name, fields in events if name == "result.imposed"]
        assert len(imposed) == 3
        assert all("Till.pay" in nodes.verifier(node).findings.odd_result for node in nodes.ids)


def impose_a_result(nodes):
    """Return the leader, before a follower has asked for its snapshot."""
    nodes.restart_with([BY_CHANCE], *nodes.ids)
    nodes.run_for(1000)
    leader, index = nodes.leader(), nodes.first.applied_index + 1
    nodes.send("pay", 1)
    while nodes.record(leader).index < index:
        nodes.run_for(10)
    nodes.run_for(40)
    assert not nodes.gave_way
    return leader


def test_a_leader_saves_a_result_that_only_it_has_before_a_follower_asks(nodes):
    nodes.start(impose_a_result(nodes))
    nodes.run_for(4000)
    assert not nodes.exits
    assert len({*nodes.totals().values()}) == 1


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("form", [FORMS[0], FORMS[2]], ids=str)
def test_followers_wait_for_a_lost_leader_that_alone_has_the_result(events, form):
    with closing(Voters(3, form)) as nodes:
        leader = impose_a_result(nodes)
        nodes.down.add(leader)
        nodes.run_for(10_000)
        assert not nodes.exits
        for node in {*nodes.ids} - {leader}:
            assert nodes.verifier(node).awaited_voters == [leader]
        nodes.start(leader)
        nodes.run_for(4000)
        assert not nodes.exits
        assert len({*nodes.totals().values()}) == 1
        assert not any(nodes.verifier(node).awaited_voters for node in nodes.ids)


def test_the_removal_of_that_leader_stops_the_followers_and_a_replay_starts_them(nodes):
    leader = impose_a_result(nodes)
    others = {*nodes.ids} - {leader}
    nodes.down.add(leader)
    nodes.run_for(4000)
    nodes.change(ChangeKind.REMOVE, leader)
    nodes.run_for(2000)
    assert nodes.exits.keys() == others
    nodes.erase(*others)
    nodes.start(*others)
    nodes.run_for(6000)
    assert {*nodes.first.raft.configuration.electorate} == others
    assert len({*nodes.totals().values()}) == 1


def test_a_node_that_is_cut_off_from_its_snapshot_waits_and_blames_no_voter(nodes):
    nodes.restart_with([HIGHER_FEE], 3)
    nodes.run_for(1000)
    nodes.passes = lambda report: not (nodes.gave_way and 3 in (report.src, report.dst))
    assert nodes.call("pay", 1) == 13
    nodes.run_for(6000)
    assert nodes.verifier(3).repairs.cause
    assert (nodes.exits, nodes.verifier(3).awaited_voters) == ({}, [])
    nodes.passes = lambda report: True
    nodes.run_for(2000)
    assert nodes.totals() == {1: 13, 2: 13, 3: 13}


def disagree_while_one_is_down(nodes):
    nodes.restart_with([HIGHER_FEE], 2)
    nodes.run_for(1000)
    nodes.down.add(3)
    requests = nodes.send("pay", 1), nodes.request(1, encode_put(b"key", b"value"))
    nodes.run_for(3000)
    assert not any(map(nodes.results_of, requests))


@pytest.mark.parametrize("way_out", ["start", "correct", "remove"])
def test_two_that_disagree_wait_for_the_third_and_each_advice_ends_that(nodes, events, way_out):
    disagree_while_one_is_down(nodes)
    assert nodes.verifier(1).awaited_voters == [3]
    assert nodes.verifier(1).dispute.endswith("than 2 for entry 5 (the command Till.pay)")
    assert [name for name, _ in events].count("result.disputed") == 1
    if way_out == "remove":
        nodes.change(ChangeKind.REMOVE, 3)
    else:
        nodes.restart_with([], 3 if way_out == "start" else 2)
    nodes.run_for(2000)
    assert {*nodes.totals().values()} == {13}
    assert not nodes.first.raft.configuration.is_joint


def test_a_result_with_a_vote_wins_over_an_odd_leader_although_a_voter_is_down(nodes):
    nodes.restart_with([HIGHER_FEE], 3)
    nodes.run_for(1000)
    assert nodes.pay_unannounced() == 13
    nodes.down.add(1)
    nodes.start(3)
    nodes.run_for(4000)
    assert nodes.totals() == {2: 13, 3: 13}


def test_a_majority_that_is_bound_to_the_result_of_a_minority_lets_it_lead():
    with closing(Voters(5)) as nodes:
        nodes.passes = lambda report: report.dst != 1
        nodes.send("pay", 1)
        nodes.run_for(20)
        nodes.restart_with([HIGHER_FEE], 2, 3, 4, is_seen=True)
        nodes.first.step_down(now_ms=nodes.now_ms)
        nodes.passes = lambda report: True
        nodes.run_for(5000)
        assert {*nodes.totals().values()} == {13}


# Changes of members


def test_a_change_of_voters_ends_only_once_the_new_ones_know_the_results_before_it():
    with closing(Voters(5)) as nodes:
        nodes.passes = lambda report: {report.src, report.dst} <= {1, 2, 3}
        assert nodes.call("pay", 1) == 13
        nodes.change(ChangeKind.REMOVE, 2, 3)  # 4 and 5 would be a quorum
        nodes.run_for(1000)
        assert nodes.first.raft.configuration.is_joint
        nodes.passes = lambda report: True
        nodes.run_for(200)
        assert nodes.first.raft.configuration.voters == nodes.first.raft.configuration.electorate


def test_to_remove_the_voter_that_has_answered_frees_no_vote(nodes):
    assert lose_the_leader_as_it_answers(nodes) == {13}
    nodes.change(ChangeKind.REMOVE, 1)
    nodes.run_for(4000)
    assert nodes.seen(2, 3) == set()
    nodes.restart_with([], 2, 3)
    nodes.run_for(3000)
    assert nodes.totals() == {2: 13, 3: 13}
    assert not nodes.first.raft.configuration.is_joint


def test_a_leader_does_not_wait_to_hand_over_to_a_voter_that_leaves(events):
    with closing(Voters(2)) as nodes:
        nodes.restart_with([HIGHER_FEE], 1, is_seen=True)
        nodes.run_for(1000)
        nodes.lead(1)
        nodes.send("pay", 1)
        nodes.change(ChangeKind.DEMOTE, 2)
        nodes.run_for(3000)
        assert not nodes.first.raft.configuration.is_joint
        assert nodes.totals() == {1: 17, 2: 17}


def test_the_proposal_of_a_short_command_carries_the_commit(nodes):
    def lose_nothing(report):
        reports.append(report)
        return True

    nodes.call("pay", 1)
    reports = []
    nodes.passes = lose_nothing
    nodes.servers[1]._wants_followers_to_apply = lambda: False  # as in a burst
    request = nodes.send("pay", 1)
    nodes.settle()  # no time passes, so no heartbeat announces the commit
    assert {report.dst for report in reports if report.commit} == {2, 3}
    assert not any(report.settles_alone for report in reports)  # 0.15.0 reads that
    assert (nodes.result("pay", request), nodes.totals()) == (15, {1: 15, 2: 15, 3: 15})


def test_commands_that_take_a_little_more_than_a_slice_share_one_exchange_of_votes():
    with closing(Voters()) as nodes:
        assert nodes.call("pay", 1) == 13
        proposals = []
        nodes.passes = lambda report: proposals.append(len(report.digests)) is None
        nodes.slow_us = 1000
        requests = [nodes.send("pay", 1) for _ in range(7)]
        nodes.settle()
        nodes.slow_us = 0
        assert [nodes.result("pay", request) for request in requests] == [*range(15, 28, 2)]
        assert {*proposals} - {0} == {7}
