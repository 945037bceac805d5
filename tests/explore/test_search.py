"""The search reaches what a plain enumeration reaches, and its tables agree with a real cluster."""

import gc
import random

import pytest

from tests.support.golden_files import rewritten
from zraft.core import reads, replication
from zraft.core.raft import Raft
from zraft.core.ready import Ready
from zraft.testing.explore import runner
from zraft.testing.explore.counterexample import counterexample
from zraft.testing.explore.moves import Options, steps_of
from zraft.testing.explore.profiles import (
    LEASES,
    LONG,
    PRODUCTION,
    STANDARD,
    Kind,
    Profile,
    budget,
    named,
)
from zraft.testing.explore.runner import Limits, Verdict, explore
from zraft.testing.explore.search import Finding, Search
from zraft.testing.planted_bugs.catalog import planted
from zraft.testing.rafttest import core_cluster, watchdog
from zraft.testing.rafttest.interaction import Interaction, parse_script
from zraft.testing.rafttest.views import view_of

EVERYTHING = Options(cuts=True, crashes=True, busy=True)


def sent_in(trail):
    return {number for _, _, sent in steps_of(trail) for number in sent}


def inputs_of(search, world, sent):
    members = search.members
    top_term = max(members.view_of(state).term for state in world[1:])
    offers = [offer for state in world[1:] for offer in members.offers(state, top_term)]
    return offers + [(Kind.LATE, number) for number in sorted(sent)]


def enumerate_runs(search, moves):
    """Return the world and the sent messages of all runs, with nothing merged or dropped."""
    (start,) = search.worlds
    level = {(start, search.profile.budget, frozenset(sent_in(search._election)))}
    runs = set(level)
    for _ in range(moves):
        following = set()
        for world, left, sent in level:
            for kind, number in inputs_of(search, world, sent):
                options = Options(cuts=left[Kind.CUTS] > 0, crashes=left[Kind.CRASHES] > 0)
                results = search._moves.results(world, number, options) if left[kind] else []
                for after, spent, trail in results:
                    rest = tuple(left[one] - (one in (kind, *spent)) for one in Kind)
                    following.add((after, rest, sent | sent_in(trail)))
        level = following
        runs |= level
    return {(world, sum(1 << number for number in sent)) for world, _, sent in runs}


def without_contacts(search, worlds):
    """The search skips a message without effect, which only counts as a contact for open reads."""
    found = set()
    for number, *states in worlds:
        history = search._moves._histories.values[number]
        reads = frozenset(read._replace(heard=None) for read in history.reads)
        found.add((history._replace(reads=reads), *states))
    return found


@pytest.mark.slow
@pytest.mark.parametrize(
    ("nodes", "moves", "counts"),
    [
        (3, 4, {"writes": 1, "heartbeats": 1, "late": 2}),
        (2, 4, {"writes": 1, "reads": 1, "late": 2, "cuts": 1}),
        (2, 4, {"writes": 1, "restarts": 1, "late": 2, "cuts": 1}),
        (2, 3, {"elections": 1, "writes": 1, "late": 1, "crashes": 1}),
    ],
)
def test_merging_and_dropping_states_loses_no_world_and_invents_none(nodes, moves, counts):
    search = Search(Profile("small", moves + 1, budget(moves + 1, **counts), nodes=nodes))
    search._is_first_of_its_kind = lambda _trail: True
    runs = enumerate_runs(search, moves)
    expected = {world for world, _ in runs}
    for _ in range(moves):
        list(search.deepen())
    assert len(expected) > 20
    assert search.worlds <= expected
    assert without_contacts(search, search.worlds) == without_contacts(search, expected)
    for level in search._levels:
        for world, ways in level.items():
            # Two late messages must both have been sent in one run.
            assert all((world, sent) in runs for left, sent in ways if left[Kind.LATE] > 1)


@pytest.mark.slow
def test_swapping_followers_drops_only_mirror_images():
    """After the first move, each shape of cluster is still there, in fewer worlds."""

    def shapes(search):
        list(search.deepen())
        views = [[search.members.view_of(state) for state in world[1:]] for world in search.worlds]
        return {
            (describe(leader), *sorted(map(describe, followers))) for leader, *followers in views
        }

    def describe(view):
        terms = tuple(term for term, _ in view.log)
        return view.term, terms, view.commit_index, view.incarnation, view.leading is None

    (profile,) = named(STANDARD, "all-pairs")
    reduced, whole = Search(profile), Search(profile)
    whole._is_first_of_its_kind = lambda _trail: True
    assert shapes(reduced) == shapes(whole)
    assert len(reduced.worlds) < 0.7 * len(whole.worlds)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(16))
def test_a_long_run_gives_the_same_members_in_a_cluster_of_cores(seed):
    """Its script passes all checks there too, and is a golden file as it stands."""
    chance = random.Random(seed)
    profile = Profile("walk", 1, budget(1), nodes=4, spares=seed % 2)
    if seed >= 12:
        profile = profile._replace(spares=1 + seed % 2, settings=LEASES, has_learners=True)
    elif seed % 3:
        profile = profile._replace(settings=PRODUCTION)
    search = Search(profile)
    (world,) = search.worlds
    trails, sent = [search._election], sent_in(search._election)
    for _ in range(20):
        inputs = inputs_of(search, world, sent)
        kind = chance.choice(sorted({kind for kind, _ in inputs}))
        number = chance.choice([number for other, number in inputs if other == kind])
        results = search._moves.results(world, number, EVERYTHING)
        whole = [result for result in results if not result[1]]
        world, _, trail = chance.choice(chance.choice([results, whole, whole[:1]]))
        trails.append(trail)
        sent |= sent_in(trail)
    example = counterexample(search.profile, search.members, Finding("none", trails))
    assert (example.violation, len(example.moves)) == ("none", 21)
    interaction = Interaction()
    for block in parse_script(example.script):
        for command in block.commands:
            interaction.run(command)
    views = [view_of(member) for member in interaction.cluster.members.values()]
    assert views == [search.members.view_of(state) for state in world[1:]]
    assert rewritten(example.script) == example.script


@pytest.mark.slow
def test_the_shortest_counterexample_of_all_profiles_is_reported():
    """The first profile finds the bug first, but needs a move more."""
    narrow = Profile("narrow", 2, budget(2, elections=1, writes=1))
    wide = Profile("wide", 2, budget(2, elections=2, restarts=1))
    with planted("double-vote-after-restart"):
        assert explore([narrow, wide]).found[0] == wide
    slow = Profile("slow", 3, budget(3, elections=1, writes=2))
    fast = Profile("fast", 3, budget(3, elections=2, writes=1, reads=2, late=2))
    with planted("no-up-to-date-check"):
        report = explore([slow, fast])
    assert len(report.found[1].moves) == 3
    assert [one.depth for one in report.progress] == [1, 1]


@pytest.mark.slow
def test_a_finding_of_a_wide_level_is_replaced_by_a_shorter_one(monkeypatch):
    """Wide levels are searched one profile after another, so the longer run is found first."""
    monkeypatch.setattr(runner, "NARROW", 1)
    monkeypatch.setattr("zraft.testing.rafttest.sending.check_durable", lambda *_: None)
    longer = Profile("longer", 2, budget(2, elections=1, writes=1))
    shorter = Profile("shorter", 2, budget(2, elections=1, crashes=1))
    with planted("no-up-to-date-check"), planted("vote-before-sync"):
        assert len(explore([longer]).found[1].moves) == 3
        profile, example = explore([longer, shorter]).found
    assert (profile, len(example.moves)) == (shorter, 2)


@pytest.mark.parametrize(
    ("limits", "name"), [(Limits(time_ms=0), "time"), (Limits(memory_bytes=1), "memory")]
)
def test_a_search_that_reaches_a_limit_is_undecided(limits, name, monkeypatch):
    monkeypatch.setattr(runner, "LOOK_EVERY_MS", 0)
    report = explore([Profile("small", 2, budget(2, writes=2))], limits)
    assert (report.verdict, report.limit) == (Verdict.UNDECIDED, name)
    assert gc.isenabled()


def test_a_search_that_cannot_allocate_is_undecided(monkeypatch):
    def fail(_search):
        raise MemoryError

    monkeypatch.setattr(Search, "deepen", fail)
    report = explore([Profile("small", 2, budget(2, writes=2))])
    assert (report.verdict, report.limit) == (Verdict.UNDECIDED, "memory")


def test_the_long_set_goes_further_than_the_standard_set():
    usual = {profile.name: profile for profile in STANDARD}
    assert len(usual) == len(STANDARD)
    assert len({profile.name for profile in LONG}) == len(LONG)
    assert max(profile.nodes for profile in LONG) == 5
    for profile in LONG:
        if profile.name in usual:
            other = usual[profile.name]
            assert profile.moves >= other.moves
            assert profile.budget != other.budget or profile.moves > other.moves


@pytest.mark.slow
def test_a_core_that_never_returns_is_a_violation(monkeypatch):
    source = "def spin(st, leadership):\n    while True:\n        pass"
    names = {}
    exec(compile(source, str(watchdog.CORE / "reads.py"), "exec"), names)
    monkeypatch.setattr(reads, "maybe_confirm", names["spin"])
    monkeypatch.setattr(watchdog, "TIMEOUT_S", 0.2)
    _, example = explore([Profile("small", 1, budget(1, reads=1))]).found
    assert example.violation.startswith("the core never returns: it is in spin (reads.py:")
    assert "called from take (outbox.py:" in example.violation


def test_messages_that_never_end_are_a_violation(monkeypatch):
    def answer_with_a_heartbeat(st, message):
        on_response(st, message)
        st.leadership.heartbeat_due = True

    on_response = replication.on_append_entries_response
    monkeypatch.setattr(replication, "on_append_entries_response", answer_with_a_heartbeat)
    assert explore([Profile("small", 1, budget(1))]).found[1].violation == "the messages never end"


def test_readys_that_never_end_are_a_violation(monkeypatch):
    monkeypatch.setattr(core_cluster, "MAX_DELIVERIES", 50)
    monkeypatch.setattr(Raft, "ready", lambda _: Ready())
    monkeypatch.setattr(Raft, "advance", lambda *_: None)
    assert explore([Profile("small", 1, budget(1))]).found[1].violation == "the Readys never end"
