"""The judge blames no sound node, and names the mistake of each other one."""

import itertools
import sys
from pathlib import Path

import pytest

from tests.judge import mutants
from tests.judge.variants import HERE, MISTAKES, SOUND, node_with
from zraft.lab.judge import stages
from zraft.lab.judge.faults import rules, say
from zraft.lab.judge.scenes import votes

pytestmark = pytest.mark.slow

IN_CI = (
    "vote_not_noted",
    "compares_lengths",
    "commits_old_terms",
    "no_disk",
    "vote_never_cleared",
    "zero_is_missing",
)
ALL_PASSED = {stage.name: "passed" for stage in stages.STAGES}


@pytest.fixture
def decided(judged, monkeypatch):
    """Return a function that judges a command, and returns its stages by name.

    The timers are real, so a busy machine can keep a stage from being set up. That stage gets
    longer timeouts, as the judge advises. A stage that has passed or failed is never repeated.
    """

    def decide(command, *names):
        found = {}
        for slowdown in (1, 4):
            monkeypatch.setenv("TEST_NODE_SLOWDOWN", str(slowdown))
            document = judged(command, *(f"--stage={name}" for name in names))
            assert document["rules_checked"] == ("foreign" not in command)
            found |= {stage["name"]: stage for stage in document["stages"]}
            names = [
                name
                for name, stage in found.items()
                if stage["verdict"] == "inconclusive" and stage["reason"] != say("missed_names").en
            ]
            if not names:
                break
        return found

    return decide


def verdicts(found):
    return {name: stage["verdict"] for name, stage in found.items()}


def test_a_sound_node_passes_the_first_stages(decided):
    found = decided(node_with(""), "1,replication")
    assert verdicts(found) == {"election": "passed", "replication": "passed"}, found


@pytest.mark.thorough
@pytest.mark.parametrize("name", SOUND)
def test_a_sound_node_passes_all_stages(name, decided):
    found = decided(node_with(SOUND[name]))
    assert verdicts(found) == ALL_PASSED, found


@pytest.mark.parametrize("traits", ["needs_id commit_as_length", "refuses_id lengths"])
def test_the_envelope_and_the_numbering_are_measured(traits, decided):
    found = decided(node_with(traits), "replication")
    assert verdicts(found) == {"replication": "passed"}, found


@pytest.mark.thorough
@pytest.mark.parametrize("name", mutants.SOLUTIONS)
def test_a_solution_of_the_starter_fails_no_stage(name, judged):
    Path("node.py").write_text(mutants.program(mutants.solution(name)))
    document = judged([sys.executable, "-S", "node.py"])
    assert document["ok"], document
    assert document["rules_checked"]


@pytest.mark.thorough
@pytest.mark.parametrize("name", mutants.SOLUTIONS)
def test_each_label_names_a_mutant_of_the_sample(name):
    sample = dict(itertools.islice(mutants.mutants(name), mutants.SAMPLE))
    assert len(sample) == mutants.SAMPLE
    assert mutants.harmless(name) < sample.keys()


@pytest.mark.thorough
def test_our_own_core_passes_all_stages(decided, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(HERE.parents[1]))
    found = decided([sys.executable, "-m", "tests.judge.core_node"])
    assert verdicts(found) == ALL_PASSED, found


def marks_of(mistake):
    if mistake not in IN_CI:
        yield pytest.mark.thorough
    if mistake == "saves_after_sending":
        yield pytest.mark.needs("linux")


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("name", [pytest.param(name, marks=[*marks_of(name)]) for name in MISTAKES])
def test_a_mistake_fails_its_stage_with_its_rule(name, decided):
    stage_name, rule, traits, also, says = MISTAKES[name]
    stage = decided(node_with(f"{name} {traits}"), stage_name)[stage_name]
    assert stage["rule"] in (rule, also), stage
    assert says in stage["reason"]
    assert stage["lesson"] == rules()[stage["rule"]].lesson
    assert 1 <= sum("→" in line["text"] for line in stage["proof"]) <= 12


@pytest.mark.parametrize(
    ("name", "traits"),
    [
        ("vote_not_noted", "pre_vote sticky"),
        pytest.param("vote_not_noted", "trial_vote no_op", marks=pytest.mark.thorough),
        pytest.param("vote_not_noted", "sticky", marks=pytest.mark.thorough),
        pytest.param("forgets_vote", "pre_vote", marks=pytest.mark.thorough),
    ],
)
def test_pre_votes_and_a_sticky_leader_hide_no_second_vote(name, traits, decided):
    stage_name, rule, _, also, _ = MISTAKES[name]
    stage = decided(node_with(f"{name} {traits}"), stage_name)[stage_name]
    assert stage["rule"] in (rule, also), stage


@pytest.mark.thorough
@pytest.mark.parametrize("limit", ["RIVALS_TIMEOUTS", "ASKINGS"])
def test_without_two_candidates_and_a_vote_the_stage_is_inconclusive(limit, judged, monkeypatch):
    monkeypatch.setattr(votes, limit, 0)
    [stage] = judged(node_with("pre_vote"), "--stage", "election")["stages"]
    assert stage["verdict"] == "inconclusive", stage


def test_the_proof_of_a_commit_has_the_acknowledgement_and_the_undelivered_entry(decided):
    stage = decided(node_with("two_commit"), "minority")["minority"]
    lines = [line["text"] for line in stage["proof"]]
    assert stage["rule"] == "commit-majority", stage
    assert any("success=true" in line for line in lines), lines
    undelivered = ("(never delivered)", "(not yet delivered)")
    assert any(line.endswith(undelivered) and "entries=[]" not in line for line in lines), lines


@pytest.mark.thorough
def test_a_leader_that_ignores_clients_is_told_what_to_do_with_a_request(decided):
    stage = decided(node_with("leader_refuses silent"), "replication")["replication"]
    assert (stage["rule"], stage["lesson"]) == ("requests", "replication"), stage
    assert "leads, but does not answer clients" in stage["reason"]


@pytest.mark.thorough
def test_with_other_names_the_stages_that_need_the_rules_are_inconclusive(decided):
    found = decided(node_with("foreign"))
    open_ = dict.fromkeys(("election", "late-messages", "figure-8", "restarts"), "inconclusive")
    assert verdicts(found) == ALL_PASSED | open_, found


@pytest.mark.thorough
@pytest.mark.parametrize("name", ["leader_reads_locally", "two_commit"])
def test_with_other_names_the_clients_still_find_a_mistake(name, decided):
    stage_name, rule, *_ = MISTAKES[name]
    stage = decided(node_with(f"foreign {name}"), stage_name)[stage_name]
    assert stage["rule"] == rule, stage
