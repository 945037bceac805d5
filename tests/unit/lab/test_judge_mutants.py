"""The judge refuses each mutant of a right answer, unless `safe_mutants.toml` says why not."""

import tomllib
from pathlib import Path

import pytest

from tests.unit.lab.answers import RIGHT
from tests.unit.lab.mutants import mutants
from zraft.lab.exercises.answer import AnswerFailed, running_here
from zraft.lab.exercises.catalog import EXERCISES
from zraft.lab.exercises.grader import grade
from zraft.lab.exercises.scenarios import play, scenarios
from zraft.lab.exercises.worker import Source
from zraft.testing.planted_bugs.patches import patched

SAFE = tomllib.loads(Path(__file__).with_name("safe_mutants.toml").read_text())
ANSWERS = {f"{name}-{n}": text for name, texts in RIGHT.items() for n, text in enumerate(texts, 1)}


def passes_scenarios(exercise, text):
    source = Source("mutant.py", text, exercise.function, exercise.returns)
    try:
        with running_here(source) as answer, patched(exercise.patches(answer)):
            traces = (play(scenario, answer) for scenario in scenarios())
            return not any(trace.violation or trace.missed for trace in traces)
    except AnswerFailed:
        return False


@pytest.mark.thorough
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("answer", ANSWERS)
def test_each_mutant_is_refused_or_known_to_be_safe(answer):
    """The scenarios come first only because they cost less than the search."""
    exercise = EXERCISES[answer.partition("-")[0]]
    passed = {
        line
        for line, text in mutants(ANSWERS[answer]).items()
        if passes_scenarios(exercise, text)
        and grade(exercise, text, "mutant.py", running_here).verdict == "right"
    }
    assert passed == {line for reason in SAFE.get(answer, []) for line in reason["lines"]}


def test_mutants_change_comparisons_operands_brackets_and_conditions():
    assert mutants("x = a.term < b.term and (c or d)").keys() >= {
        "x = a.term <= b.term and (c or d)",
        "x = b.term < b.term and (c or d)",
        "x = a.term < b.term and c or d",
        "x = c or d",
    }
