"""Slips in a solution of the starter, on a simulated clock, and the reasons that they get."""

import re
import sys
from pathlib import Path

import pytest

from tests.judge.mutants import SOLUTIONS, program, solution
from tests.judge.simulated import simulate
from zraft.lab.judge.stages import STAGES, Scene

pytestmark = pytest.mark.slow

# The stage, words of the reason, the solution, a pattern in it, and what replaces its first match.
SLIPS = [
    (1, "had not voted in that term", "callbacks", "self.voted_for = None", "pass"),
    (1, "but still answered in term", "callbacks", "if term > self.term", "if False"),
    (1, "never answers", "callbacks", r'reply\(request, type="request_vote_res.*', "pass"),
    (
        1,
        "does not stand",
        "callbacks",
        r"self.reset_election_timer\(\)(?=\s+index)",
        "cancel_timer('election')",
    ),
    (1, "With its own they are a majority", "callbacks", r"\{self.name\}", "set()"),
    (2, "carry no new entry", "callbacks", r"\[prev:\]", "[prev + 1:]"),
    (2, "start of the log", "callbacks", r"index > len\(self.log\) or", "True or"),
    (2, "but does not answer.", "callbacks", r"reply.*success=True\)", "pass"),
    (2, "with error 20", "callbacks", '"code": 20', '"code": 13'),
    (2, "with error 22", "callbacks", '"code": 22', '"code": 13'),
    (3, "commit index stands still", "callbacks", r"1 \+ sum", "sum"),
    (
        3,
        "none of its entries can have",
        "callbacks",
        "last_log_term=.*",
        "last_log_term=self.term)",
    ),
    (4, "but keeps refusing", "messages", r" or self.log\[index\].*:", ":"),
    (4, "the read is stale", "messages", r"if self.log\[self.committed\].*", "if True:"),
    (5, "answered that the key", "callbacks", r'min\(request\["leader_commit"\], index\)', "index"),
    (6, "and then for", "callbacks", r'(?=index = request\["prev)', "self.voted_for = None; "),
    (
        6,
        "said yes to a request",
        "callbacks",
        r'request\["term"\] == self.term and is_free',
        "is_free",
    ),
    (
        6,
        "without a majority",
        "messages",
        r"self.match_index = dict.fromkeys\(self.peers, 0\)",
        "pass",
    ),
    (6, "later returned that value", "messages", "if index > self.committed", "if True"),
    (6, "left a write unanswered", "messages", r"pop\(position\)", "pop(index)"),
    (7, "never got that entry", "callbacks", r'!= (?=request\["prev_log_term)', "< "),
    (7, "entries that follow 1/", "callbacks", r"or (?=self.term_at)", "or index > 1 and "),
    (8, "before its restart", "callbacks", r"self.persist\(\)", "pass"),
    (
        8,
        "After a restart, it voted",
        "callbacks",
        r"self.persist\(\)(?=\s+for peer)",
        "save({'term': self.term, 'log': self.log})",
    ),
    (
        8,
        "acknowledged the entry",
        "callbacks",
        r'if request\["entries"\]:\s+(\S+)\s+(reply.*)',
        r"\2; \1",
    ),
    (
        10,
        "left a write unanswered",
        "callbacks",
        r"(self.log.append\(\{.*)\s+(\S+)\s+(\S+)",
        r"\3; \1; \2",
    ),
]


def slipped(name, pattern, replacement):
    return program(re.sub(pattern, replacement, solution(name), count=1))


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("name", SOLUTIONS)
def test_a_solution_passes_all_stages(name):
    verdicts = [stage["verdict"] for stage in simulate(program(solution(name)), STAGES)]
    assert verdicts == ["passed"] * len(STAGES)


@pytest.mark.ci_cases(5)
@pytest.mark.parametrize("slip", SLIPS, ids=lambda slip: f"{slip[0]} {slip[1]}")
def test_a_slip_fails_its_stage_with_its_reason(slip):
    number, words, *change = slip
    [stage] = simulate(slipped(*change), [STAGES[number - 1]])
    assert words in (stage["reason"] or ""), stage


def test_no_request_of_a_client_is_repeated_and_no_reply_outlives_a_kill():
    def play(d):
        leader, _ = d.begin()
        d.restart(leader)
        began = len(d.cluster.record)
        d.deliver(d.cluster.sent)
        arrived = [event.message for event in d.cluster.record[began:]]
        assert arrived
        assert not [one for one in arrived if one.dest == leader and one.type.endswith("_res")]

    once = "assert self.data.setdefault(str(request), request) is request"
    source = slipped("callbacks", r"def on_client.*(\s+)", rf"\g<0>{once}\1")
    stages = [STAGES[5], STAGES[7]._replace(scenes=(Scene(play),))]
    assert [stage["verdict"] for stage in simulate(source, stages)] == ["passed"] * 2


def test_processes_get_the_verdict_of_the_simulation(judged):
    source = slipped("callbacks", "if key not in self.data", "if not self.data.get(key)")
    Path("node.py").write_text(source)
    [real] = judged([sys.executable, "-S", "node.py"], "--stage", "2")["stages"]
    [simulated] = simulate(source, STAGES[1:2])
    assert real["rule"] == simulated["rule"] == "linearizability"
