"""The exercises as the playground takes them. The judge is that of `zraft lab check`."""

from collections.abc import Callable
from functools import partial
from typing import Any

from zraft.lab.exercises.answer import Call, running_here
from zraft.lab.exercises.catalog import EXERCISES
from zraft.lab.exercises.grader import grade
from zraft.lab.exercises.picture import picture_of
from zraft.lab.exercises.wording import say
from zraft.testing.log_lines import name_of

LANGUAGES = "en", "zh"


def exercises() -> list[dict[str, Any]]:
    """Return what the page shows before Python has loaded. Each text is in both languages."""
    return [
        {"name": name, "task": [*map(one.task, LANGUAGES)], "start": [*map(one.stub, LANGUAGES)]}
        for name, one in EXERCISES.items()
    ]


def check(name: str, text: str, language: str, limit: Callable[[int], object]) -> dict[str, Any]:
    """Judge an answer. A browser has no signals, so the page enforces `limit` from outside."""
    exercise = EXERCISES[name]
    graded = grade(exercise, text, exercise.file, partial(running_here, limit=limit))
    trace, failure = graded.trace, graded.failure

    def words(key: str, **values: object) -> str:
        return say(key, **values).pick(language)

    def decision(number: int, call: Call) -> str:
        head = words("call", step=number, node=name_of(call.member), result=call.outcome.value)
        return "\n  ".join([head, *exercise.describe(call, language)])

    told: dict[str, Any] = {
        "verdict": graded.verdict,
        "title": words(graded.verdict),
        "reason": graded.reason.pick(language),
    }
    if failure is not None:
        told["line"] = failure.outcome.line
        if failure.call is not None:
            arguments = exercise.describe(failure.call, language)
            told["call"] = "\n  ".join([words("arguments"), *arguments])
    if trace is not None:
        told["heading"] = words("shortest" if graded.is_shortest else "run")
        told["picture"] = picture_of(name, graded, language)
        told["steps"] = [
            {
                "text": step.text.pick(language),
                "t": step.ended_ns / 1e6,
                "calls": [*dict.fromkeys(decision(number, call) for call in step.calls)],
            }
            for number, step in enumerate(trace.steps, 1)
        ]
    return told
