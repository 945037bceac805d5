"""Judges an answer by what the core does with it. There is no model answer (ADR 33)."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from enum import StrEnum
from typing import NamedTuple

from zraft.lab.exercises.answer import Answer, AnswerFailed, Call, running
from zraft.lab.exercises.catalog import Exercise
from zraft.lab.exercises.scenarios import Trace, play, scenario_of, scenarios
from zraft.lab.exercises.wording import Harm, Text, harm_of, say
from zraft.lab.exercises.worker import Outcome, Source
from zraft.testing.explore.runner import explore
from zraft.testing.planted_bugs.patches import patched
from zraft.text import printable


class Verdict(StrEnum):
    """What an answer does to a cluster."""

    RIGHT = "right"
    UNSAFE = "unsafe"
    STUCK = "stuck"
    ERROR = "error"


class Grade(NamedTuple):
    """A verdict and its reason, with the run that shows it, or the learner's error."""

    verdict: Verdict
    reason: Text
    trace: Trace | None = None
    is_shortest: bool = False
    failure: AnswerFailed | None = None
    prevented: Call | None = None  # a last decision that the states of the run do not show


def grade(
    exercise: Exercise,
    text: str,
    path: str,
    run: Callable[[Source], AbstractContextManager[Answer]] = running,
) -> Grade:
    """Judge the text of a learner's file. Meanwhile, no other core may run in this process."""
    source = Source(printable(path), text, exercise.function, exercise.returns)
    try:
        with run(source) as answer, patched(exercise.patches(answer)):
            return _try_out(exercise, answer)
    except AnswerFailed as failure:
        return Grade(Verdict.ERROR, _error_text(exercise, failure.outcome), failure=failure)


def _try_out(exercise: Exercise, answer: Answer) -> Grade:
    report = explore(exercise.profiles)
    if report.limit is not None:  # the explorer has caught it, but half a search is no verdict
        raise KeyboardInterrupt if report.limit == "interrupt" else MemoryError
    if report.found is not None:
        _, example = report.found
        harm = harm_of(example.violation, exercise.name)
        return _harmful(harm, play(scenario_of(example), answer), is_shortest=True)
    traces = [play(scenario, answer) for scenario in scenarios()]
    for trace in traces:
        if trace.violation is not None:
            return _harmful(harm_of(trace.violation, exercise.name), trace, is_shortest=False)
    for trace in traces:
        if trace.missed is not None:
            return Grade(Verdict.STUCK, trace.missed, trace)
    return Grade(Verdict.RIGHT, say("passed", states=report.states, scenarios=len(traces)))


def _harmful(harm: Harm, trace: Trace, *, is_shortest: bool) -> Grade:
    verdict = Verdict.UNSAFE if harm.is_unsafe else Verdict.STUCK
    prevented = trace.steps[-1].calls[-1] if harm.is_prevented else None
    return Grade(verdict, harm, trace, is_shortest, prevented=prevented)


def _error_text(exercise: Exercise, outcome: Outcome) -> Text:
    kind = "empty" if outcome.detail == repr(...) else outcome.error
    text = say(f"error_{kind}", function=exercise.function, detail=printable(outcome.detail))
    return text + say(f"returns_{exercise.returns}") if outcome.error == "type" else text
