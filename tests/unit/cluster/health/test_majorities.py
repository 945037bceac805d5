"""Every question about a majority, with learners, in a joint configuration, and at full size."""

import random
from itertools import combinations

import pytest
from msgspec.structs import replace

from tests.support.statuses import NAMES, answer
from tests.unit.cli.commands.test_fault_words import between, fault
from zraft.cli.commands.fault.effects import explain
from zraft.cluster.connect.targets import resolve, views
from zraft.cluster.faults.descriptions import cut_off, summary_of
from zraft.cluster.health.conditions import leadership, lost_quorum, unmet
from zraft.cluster.health.quorum import SEARCH_LIMIT, Electorate, assess_quorum, quorum_answers
from zraft.cluster.health.voters import may_fail
from zraft.errors import ControlError, Unavailable
from zraft.protocol.node import PeerStatus

LEARNERS = {"voters": ["n1", "n2", "n3"], "learners": ["n4", "n5"]}
JOINT = {"voters": ["n1", "n2", "n3"], "outgoing": ["n3", "n4", "n5"]}


def cluster(members, *, down="", leader="n1", names=NAMES, cut=()):
    def node(name):
        peers = [PeerStatus(other, False, None) for one, other in cut if one == name]
        role = "leader" if name == leader else "follower"
        return answer(name, role=role, leader=leader, peers=peers, **members)

    return {name: None if name in down.split() else node(name) for name in names}


def chosen(word, statuses, seed=0):
    return {*resolve([word], views(statuses, {}), random.Random(seed))}


@pytest.mark.parametrize(
    ("members", "down", "is_enough"),
    [
        (LEARNERS, "n3 n4 n5", True),
        (LEARNERS, "n2 n3", False),
        (JOINT, "n2 n5", True),
        (JOINT, "n4 n5", False),
    ],
)
def test_all_views_agree_on_who_is_enough(members, down, is_enough):
    statuses = cluster(members, down=down)
    assert quorum_answers(statuses) == is_enough
    assert (leadership(statuses) is not None) == is_enough
    assert (unmet("quorum", statuses) == "") == is_enough
    why = lost_quorum(statuses, {*NAMES} - {*down.split()})
    assert why == ("" if is_enough else "1 of 3 voters answer")


def test_a_deposed_leaders_uncommitted_configuration_does_not_count():
    statuses = cluster(LEARNERS) | {"n5": answer("n5", last_term=3, config_index=99, **JOINT)}
    assert Electorate.newest(statuses).sets == [LEARNERS["voters"]]


def test_the_reason_for_no_leader_counts_voters():
    statuses = cluster(LEARNERS, down="n1 n2", leader=None)
    assert unmet("leader", statuses).startswith("no leader that 2 of 3 follow")
    with pytest.raises(Unavailable) as caught:
        chosen("leader", statuses)
    assert caught.value.why == "1 of 3 voters answer; a quorum needs 2"


@pytest.mark.parametrize("members", [LEARNERS, JOINT])
def test_a_majority_is_a_quorum_and_a_minority_leaves_one(members):
    sets = [{*members[key]} for key in ("voters", "outgoing") if key in members]
    for seed in range(30):
        few, many = (chosen(word, cluster(members), seed) for word in ("minority", "majority"))
        assert len(few) == 2 or (members is JOINT and few == {"n3"})
        assert all(len(few & voters) < 2 <= len(many & voters) for voters in sets)


@pytest.mark.parametrize("members", [{"voters": NAMES[::-1]}, LEARNERS, JOINT])
@pytest.mark.parametrize(("word", "count"), [("minority", 2), ("majority", 3)])
def test_a_seed_chooses_what_it_did_in_0_10_unless_that_was_wrong(members, word, count):
    statuses = cluster(members, down="n2")
    for seed in range(30):
        before = {*random.Random(seed).sample(NAMES, count)}
        quorum = before if word == "majority" else {*NAMES} - before
        was_right = Electorate.newest(statuses).is_quorum(quorum)
        assert (chosen(word, statuses, seed) == before) == was_right


def test_only_learners_are_a_minority_beside_two_voters():
    statuses = cluster({"voters": NAMES[:2], "learners": ["n3"]}, names=NAMES[:3])
    assert all(chosen("minority", statuses, seed) == {"n3"} for seed in range(10))
    with pytest.raises(ControlError, match="fewer than three voters has no minority"):
        chosen("minority", cluster({"voters": NAMES[:2]}, names=NAMES[:2]))


@pytest.mark.parametrize(
    ("members", "cut", "note"),
    [
        (LEARNERS, between(NAMES[:2], NAMES[2:]), "leader n1 keeps its quorum"),
        (LEARNERS, between(NAMES[:1], NAMES[1:]), "a new leader among n2 n3 in"),
        (LEARNERS, between(["n1"], ["n2"], NAMES[2:]), "no side has a quorum of 2 voters"),
        (LEARNERS, fault("isolate", [], groups=[NAMES[2:]]), "n1 n2 still have a quorum"),
        (LEARNERS, fault("isolate", [], groups=[["n1"]]), "a new leader among n2 n3 in"),
        (LEARNERS, fault("isolate", [], groups=[["n2", "n3"]]), "no writes"),
        (LEARNERS, fault("one-way", [("n1", one) for one in NAMES[2:]]), "n3 will ask for votes"),
        (LEARNERS, fault("one-way", [("n2", "n1"), ("n3", "n1")]), "it steps down"),
        (JOINT, between(NAMES[:3], NAMES[3:]), "no side has a quorum of both the old and the new"),
    ],
)
def test_the_note_of_a_fault_counts_voters(members, cut, note):
    assert note in explain(cut, views(cluster(members), {}), "n1", {})[-1]


def test_the_side_with_fewer_voters_is_cut_off():
    faults = [summary_of(between(NAMES[:2], NAMES[2:]))]
    assert cut_off(NAMES, faults, Electorate.newest(cluster(LEARNERS))) == NAMES[2:]


def with_broken_links(size, rate, rng):
    """Return the names, and some links between followers."""
    names = [f"n{number}" for number in range(1, size + 1)]
    return names, {link for link in combinations(names[1:], 2) if rng.random() < rate}


def spare(members, names, cut):
    statuses = cluster(members, names=names, cut=cut)
    return assess_quorum(statuses, statuses["n1"]).spare


@pytest.mark.parametrize(
    ("lost", "left"), [("", 2), ("n2", 1), ("n1 n2", 0), ("n1 n2 n3 n4 n5", 0)]
)
def test_a_node_that_cannot_start_again_is_no_spare(lost, left):
    statuses = cluster({"voters": NAMES})
    statuses |= {name: replace(statuses[name], lost_file="/n/mark") for name in lost.split()}
    quorum = assess_quorum(statuses, statuses["n1"])
    assert (quorum.verdict, quorum.spare) == ("ok", left)


def spare_by_trying_everything(sets, cut):
    voters = set().union(*sets)

    def can_lead(hub, alive):
        near = {one for one in alive if (hub, one) not in cut and (one, hub) not in cut}
        return all(2 * len(near.intersection(one)) > len(one) for one in sets)

    return next(
        count - 1
        for count in range(1, len(voters) + 1)
        for alive in combinations(voters, len(voters) - count)
        if not any(can_lead(hub, alive) for hub in alive)
    )


@pytest.mark.slow
def test_the_tolerance_is_exact_up_to_nine_voters_and_never_too_high(monkeypatch):
    rng = random.Random(1)
    undecided = 0
    for _ in range(300):
        names, cut = with_broken_links(rng.randint(3, 9), rng.random() * 0.6, rng)
        joint = {"voters": names[:-2], "outgoing": names[2:]}
        members = rng.choice([{"voters": names}, {"voters": names[:-1]}, joint])
        exact = spare_by_trying_everything(members.values(), cut)
        assert spare(members, names, cut) == exact
        with monkeypatch.context() as patch:
            patch.setattr("zraft.cluster.health.quorum.SEARCH_LIMIT", 20)
            bounded = spare(members, names, cut)
        assert bounded <= exact
        undecided += bounded < exact
    assert undecided


@pytest.mark.parametrize(("rate", "least"), [(0, 31), (0.002, 31), (0.1, 20), (0.4, 5), (1, 0)])
def test_the_work_for_64_voters_is_bounded(rate, least, monkeypatch):
    tallies = []
    tally = Electorate.tally
    monkeypatch.setattr(Electorate, "tally", lambda *given: tallies.append(1) or tally(*given))
    names, cut = with_broken_links(64, rate, random.Random(1))
    assert least <= spare({"voters": names}, names, cut) <= 31
    assert len(tallies) < SEARCH_LIMIT + 100


def test_the_tolerance_of_the_largest_cluster_has_a_text():
    assert may_fail(64) == "64 voters: 31 may fail"
