"""Wherever the core counts a quorum, the standard set finds each wrong set of voters."""

import ast
from collections import Counter, defaultdict
from collections.abc import Callable
from types import FunctionType
from typing import NamedTuple

import pytest

from zraft.core import election, leases, quorum, reads, replication, rounds
from zraft.core.model import Configuration, Role
from zraft.core.quorum import VoteResult
from zraft.core.state import FAR_MS, RaftState
from zraft.testing.explore.profiles import STANDARD, named
from zraft.testing.explore.runner import explore
from zraft.testing.planted_bugs.patches import Patch, patched
from zraft.testing.rafttest.playing import play
from zraft.testing.rafttest.watchdog import CORE

# The wrong sets. Each function returns configurations, and a quorum of any of them decides.


def with_learners(st):
    right = st.configuration
    return [right._replace(voters=tuple(sorted({*right.voters, *right.learners})))]


def new_half(st):
    return [Configuration(st.configuration.voters)]


def old_half(st):
    return [Configuration(st.configuration.outgoing or st.configuration.voters)]


def ended_joint(st):
    """Both halves go on counting when the change is over. That harms only progress."""
    along = st.configurations.along
    return [along[-2] if len(along) > 1 and along[-2].is_joint else st.configuration]


def former_voters(st):
    """The change is counted rightly while it lasts, and forgotten when it is over."""
    (joint,) = ended_joint(st)
    return [joint if joint is st.configuration else Configuration(joint.outgoing)]


def also_with_learners(st):
    """No true quorum is refused, so only a check of safety can see this one and the next."""
    return [st.configuration, *with_learners(st)]


def also_former_voters(st):
    return [st.configuration, *former_voters(st)]


WRONG_SETS = [
    with_learners,
    new_half,
    old_half,
    ended_joint,
    former_voters,
    also_with_learners,
    also_former_voters,
]

# The places. Each function returns the patches that make one of them use a wrong set.


def miscounting(caller, name, owner):
    """Plant in `caller.name`, which gets to the `reached_by_quorum` of the module `owner`."""
    function = getattr(caller, name)

    def plant(wrong):
        def miscount(st, *arguments):
            def reached(values, _right):
                values = defaultdict(lambda: -FAR_MS, values)  # a member that has left is silent
                return max(quorum.reached_by_quorum(values, one) for one in wrong(st))

            with patched([Patch(owner, "reached_by_quorum", reached)]):
                return function(st, *arguments)

        return [Patch(caller, name, miscount)]

    return plant


def voting(role, finish=election.maybe_finish):
    """Plant in the count of one role. It also asks those that it counts wrongly."""

    def plant(wrong):
        def miscount(st):
            def result(votes, right):
                counted = wrong(st) if st.role is role else [right]
                results = {quorum.vote_result(votes, one) for one in counted}
                return min(results, key=[VoteResult.WON, VoteResult.PENDING, VoteResult.LOST].index)

            with patched([Patch(election, "vote_result", result)]):
                finish(st)

        asks = asking(lambda st: [st.configuration, *wrong(st)])
        return [Patch(election, "maybe_finish", miscount), *asks]

    return plant


def asking(wrong):
    def peers(st):
        return sorted({member for one in wrong(st) for member in one.electorate} - {st.me})

    return [Patch(RaftState, "voting_peers", property(peers))]


def deciding_alone(wrong):
    def is_alone(st):
        return any(one.electorate == (st.me,) for one in wrong(st))

    return [Patch(RaftState, "decides_alone", property(is_alone))]


class Place(NamedTuple):
    function: str  # of the core
    plant: Callable  # turns a wrong set into patches
    profile: str
    violations: tuple[str, ...]


PLACES = {
    "votes": Place(
        "election.maybe_finish",
        voting(Role.CANDIDATE),
        "quorums-votes",
        ("a leader without a quorum of votes", "a wrong count for a vote"),
    ),
    "pre-votes": Place(
        "election.maybe_finish",
        voting(Role.PRE_CANDIDATE),
        "quorums-prevotes",
        ("a wrong count for a pre-vote",),
    ),
    "requests": Place("state.voting_peers", asking, "quorums-votes", ("a voter is not asked",)),
    "commits": Place(
        "replication.maybe_commit",
        miscounting(replication, "maybe_commit", replication),
        "quorums-commits",
        ("a commit without a quorum of disks", "a commit was missed"),
    ),
    "reads": Place(
        "rounds.confirmed_round",
        miscounting(reads, "confirmed_round", rounds),
        "quorums-reads",
        ("a read that can be stale", "a wrong count for a read"),
    ),
    "leases": Place(
        "leases.lease_until_ms",
        miscounting(leases, "lease_until_ms", leases),
        "quorums-leases",
        ("a wrong count for a lease",),
    ),
    "check-quorum": Place(
        "replication.quorum_contact_ms",
        miscounting(replication, "quorum_contact_ms", replication),
        "quorums-leases",
        ("a wrong count for CheckQuorum",),
    ),
    "alone": Place(
        "state.decides_alone",
        deciding_alone,
        "quorums-alone",
        ("a wrong count for CheckQuorum", "a commit was missed"),
    ),
}

HARMLESS = {
    # To ask more members than the voters is no bug, since their votes are not counted.
    ("requests", with_learners),
    ("requests", ended_joint),
    ("requests", also_with_learners),
    ("requests", also_former_voters),
    # A member that is alone even with the learners is alone.
    ("alone", also_with_learners),
}


@pytest.mark.slow
@pytest.mark.ci_cases(8)
@pytest.mark.parametrize(
    ("name", "wrong"),
    [(name, wrong) for name in PLACES for wrong in WRONG_SETS if (name, wrong) not in HARMLESS],
)
def test_a_wrong_set_of_voters_is_found(name, wrong):
    place = PLACES[name]
    with patched(place.plant(wrong)):
        report = explore(named(STANDARD, place.profile))
        assert report.found is not None
        _, example = report.found
        assert play(example.script).violation == example.violation
    assert any(text in example.violation for text in place.violations)
    assert play(example.script).violation is None, "the sound core passes the same script"


# No place is left out

ARITHMETIC = {
    name
    for name, value in vars(quorum).items()
    if isinstance(value, FunctionType)  # those of `quorum`, and `quorum_size`
}
VOTERS = {"voters", "outgoing", "electorate", "voting_peers", "quorum"}

# How often each function of the core uses the arithmetic or a set of voters.
COUNT = {
    "election.maybe_finish": 2,
    "leases.lease_until_ms": 1,
    "replication.maybe_commit": 1,
    "replication.quorum_contact_ms": 1,
    "rounds.confirmed_round": 1,
    "state.decides_alone": 2,
    "state.voting_peers": 1,
}
DECIDE_NOTHING = {
    # They define or build the sets.
    "configuration.changed": 4,
    "model.electorate": 4,
    "model.everybody": 4,
    "model.is_joint": 1,
    "model.quorum_size": 1,
    # They report to people.
    "election._report_lost": 1,
    "membership._report_changes": 2,
    "membership.on_appended": 2,
    "membership.on_committed": 2,
    "state.quorum": 2,
    # They are checks themselves.
    "invariants.check_configuration": 2,
    "invariants.check_full": 1,
    # They count no members.
    "election.ask_for_votes": 1,  # goes through `voting_peers`
    "hints.on_peer_down": 1,  # staggers the timers
    "replication.advance_commit": 1,  # asks whether the configuration is joint
}


def uses_in(function):
    """Return how often a function could count: all but to ask whether one member is a voter."""
    nodes = list(ast.walk(function))
    searched = [
        node.comparators[0]
        for node in nodes
        if isinstance(node, ast.Compare) and isinstance(node.ops[0], ast.In | ast.NotIn)
    ]
    return sum(is_a_use(node) for node in nodes if node not in searched)


def is_a_use(node):
    match node:
        case ast.Name(id=name):
            return name in ARITHMETIC
        case ast.Attribute(attr=name):
            return name in ARITHMETIC | VOTERS
        case ast.BinOp(left, ast.Mult() | ast.Div() | ast.FloorDiv(), right):
            sides = ast.unparse(left), ast.unparse(right)
            return "2" in sides and any(word in "".join(sides) for word in ("len(", "sum("))
    return False


@pytest.mark.slow
def test_each_place_that_counts_a_quorum_has_planted_bugs():
    found = Counter()
    for path in sorted({*CORE.rglob("*.py")} - {CORE / "quorum.py"}):
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            if isinstance(node, ast.FunctionDef):
                found[f"{path.stem}.{node.name}"] += uses_in(node)
    assert dict(+found) == COUNT | DECIDE_NOTHING, (
        "a new count needs a row in PLACES and in COUNT; any other use one in DECIDE_NOTHING"
    )
    assert {place.function for place in PLACES.values()} == COUNT.keys()


@pytest.mark.parametrize(
    "line",
    [
        "reached_by_quorum(values, st.configuration)",
        "quorum.holds_quorum(heard, st.configuration)",
        "len(heard) >= st.quorum",
        "all(voter in heard for voter in st.configuration.voters)",
        "len(heard) > len(leadership.progress) // 2",
        "2 * sum(answers) > size",
    ],
)
def test_a_new_count_is_noticed(line):
    assert uses_in(ast.parse(line)) == 1
