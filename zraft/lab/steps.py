"""Lessons as documents: for `--json`, and for a page that plays them one step at a time."""

from collections.abc import Iterator
from typing import Any

import msgspec

from zraft.lab.core_world import CoreWorld
from zraft.lab.figure_16 import MARKS, Curve, across, outline
from zraft.lab.lesson import Lesson, load, names
from zraft.lab.runner import TRIALS, LessonRun, StepResult

Document = dict[str, Any]


def lesson_document(lesson: Lesson) -> Document:
    """Return a lesson's metadata."""
    return {
        "name": lesson.name,
        "title": lesson.title,
        "title_zh": lesson.title_zh,
        "about": lesson.about,
        "paper": lesson.paper,
        "page": lesson.page,
    }


def step_document(played: StepResult) -> Document:
    """Return an executed step and its result."""
    step = played.step
    return {
        "kind": step.kind,
        "text": played.text,
        "zh": played.zh,
        "choices": msgspec.to_builtins(played.choices),
        "answer": step.answer,
        "ok": played.ok,
        "told": played.told,
        "told_zh": played.told_zh,
        "fields": played.fields,
    }


def course() -> list[Document]:
    """Return all lessons, in the order in which they build on each other."""
    return [lesson_document(load(name)) for name in names()]


class LessonStepper:
    """A lesson runner for the page: it executes one step per call, on a simulated cluster."""

    def __init__(self, trials: int = TRIALS) -> None:
        """`open` comes first. `trials` is for `measure`."""
        self._trials = trials
        self._play: LessonRun
        self._steps: Iterator[StepResult]
        self._sent = 0

    def open(self, name: str) -> Document:
        """Begin a lesson. Return the kinds of its steps; if it measures, the marks of its axis."""
        lesson = load(name)
        self._play = LessonRun(lesson, CoreWorld, trials=self._trials)
        self._steps = iter(self._play)
        kinds = [step.kind for step in lesson.steps]
        marks = [(across(ms), text) for ms, text in MARKS.items()] if "measure" in kinds else []
        return {"kinds": kinds, "marks": marks}

    def next(self) -> Document | None:
        """Play a step. Return it with the names of the nodes, and the events that are new.

        A measured curve is returned repeatedly, with its line in Figure 16, until it is `done`.
        Returns None after the last step, and after one that fails.
        """
        played = next(self._steps, None)
        if played is None:
            return None
        document = step_document(played) | {"done": played.done}
        if played.step.kind == "measure":
            document["line"] = outline(msgspec.convert(played.fields, Curve))
        world = self._play.world
        if not isinstance(world, CoreWorld):
            return document | {"names": [], "events": []}
        if played.step.kind == "nodes":  # a new cluster
            self._sent = 0
        events = world.events[self._sent :]
        self._sent += len(events)
        return document | {"names": world.names, "events": world.with_texts(events)}
