"""Every seed can draw every feature, and a world that a test names never changes."""

from dataclasses import replace

import pytest

from zraft.cli.main import main
from zraft.testing.sim import marks
from zraft.testing.sim.campaign_results import Totals
from zraft.testing.sim.features import FEATURES, Feature, possible_pairs, with_faults
from zraft.testing.sim.plan import draw_plan
from zraft.testing.sim.report import to_document
from zraft.testing.sim.runner import Outcome


def totals_of(seeds):
    totals = Totals()
    for seed in seeds:
        totals.add(to_document(Outcome(seed, 0, features=draw_plan(seed).features)))
    return totals


@pytest.mark.thorough
def test_each_pair_of_features_meets():
    """The rarest pairs meet in one world of 150, so this many seeds leave nothing to luck."""
    pairs = possible_pairs()
    assert {("guarded-puts", "users"), ("members", "progress"), ("locks", "progress")} < {*pairs}
    totals = totals_of(range(2000))
    assert totals.met == {*pairs}
    assert f"  {len(pairs)} of {len(pairs)} pairs of features met in a world" in totals.lines()


def test_a_campaign_names_the_few_pairs_that_never_met():
    totals = Totals(met={*possible_pairs()} - {("hosts", "users")})
    assert any(line.endswith("met in a world; not hosts+users") for line in totals.lines())


@pytest.mark.slow
@pytest.mark.parametrize("name", FEATURES)
def test_a_named_world_has_the_feature_with_what_it_needs_and_nothing_else(name):
    for seed in range(10):
        plan = draw_plan(seed, world=name)
        assert {*plan.features} == {name, *FEATURES[name].needs}
        assert replace(plan, features=()) != draw_plan(seed, nodes=plan.nodes, world="plain")
        assert name in draw_plan(seed, world=f"+{name}").features


def test_the_features_of_a_drawn_world_name_that_world():
    for plan in map(draw_plan, range(50)):
        assert draw_plan(plan.seed, world=",".join(plan.features) or "plain") == plan


def test_a_new_feature_moves_no_world_that_lacks_it(monkeypatch):
    def plans():
        return [draw_plan(seed, world=world) for world in ("", "users") for seed in range(30)]

    before = plans()
    new = Feature("new", 0.5, lambda plan, draws: with_faults(plan, ("kill", draws.random())))
    monkeypatch.setitem(FEATURES, "new", new)
    moved = [plan for plan, old in zip(plans(), before, strict=True) if plan != old]
    assert 5 < len(moved) < 25
    assert all("new" in plan.features for plan in moved)


def test_the_default_campaign_requires_every_situation():
    tables = [table for name, table in vars(marks).items() if name.startswith(("WITH_", "REQ"))]
    assert {*marks.missing({})} == {mark for table in tables for mark in table}


def test_a_campaign_in_a_named_world_requires_the_situations_of_its_features():
    assert marks.OF_FEATURES.keys() <= FEATURES.keys()
    assert marks.missing({}, "+users,thrift") == [*marks.WITH_USERS]


@pytest.mark.parametrize(
    ("flags", "complaint"),
    [
        ("--world gremlins", "the features are leases, "),
        ("--world restores,users", 'no world has both "restores" and "users"'),
        ("--world members --nodes 1", "does not work with 1 members"),
        ("--world locks --object examples.inventory:Inventory", "a class of your own"),
    ],
)
def test_a_world_that_cannot_exist_is_refused(flags, complaint, capsys):
    assert main(["sim", "run", *flags.split()]) == 2
    assert complaint in capsys.readouterr().err
