"""The verdict on a learner's answer, as text and as a document."""

from collections.abc import Iterator
from typing import Any, NamedTuple

import msgspec

from zraft.cli.output import Output
from zraft.cli.shared.language import WIDTH, wrap
from zraft.lab.exercises.answer import AnswerFailed, Call
from zraft.lab.exercises.catalog import Exercise
from zraft.lab.exercises.grader import Grade, Verdict
from zraft.lab.exercises.scenarios import PlayedStep
from zraft.lab.exercises.wording import say
from zraft.testing.log_lines import name_of

SHOWN_CALLS = 4


class GradeReport(NamedTuple):
    """A judgement, with the file that it is about and the page that shows its run."""

    exercise: Exercise
    file: str
    source: str
    judgement: Grade
    page: str | None
    language: str

    def document(self) -> dict[str, Any]:
        """Return it for `--json`."""
        trace, failure = self.judgement.trace, self.judgement.failure
        return {
            "exercise": self.exercise.name,
            "file": self.file,
            "verdict": self.judgement.verdict.value,
            "reason": self.judgement.reason.pick(self.language),
            "line": None if failure is None else failure.outcome.line,
            "steps": [
                {"text": step.text.pick(self.language), "nodes": msgspec.to_builtins(step.nodes)}
                for step in ([] if trace is None else trace.steps)
            ],
            "page": self.page,
        }

    def lines(self, out: Output) -> Iterator[str]:
        """Yield it for a terminal."""
        verdict, reason, trace, is_shortest, failure, prevented = self.judgement
        mark = out.paint("✓", "green") if verdict is Verdict.RIGHT else out.paint("✗", "red")
        yield f"{mark} {self.file}: {self._say(verdict.value)}"
        yield from (f"  {line}" for line in wrap(reason.pick(self.language), WIDTH))
        if failure is not None:
            yield from self._failure(failure)
        if trace is not None:
            yield from ("", *wrap(self._say("shortest" if is_shortest else "run"), WIDTH))
            yield from self._steps(trace.steps, out)
            if prevented is not None:
                node, result = name_of(prevented.member), prevented.outcome.value
                yield f"     {self._say('prevented', node=node, result=result)}"
            yield from ("", self._say("calls", function=self.exercise.function))
            yield from self._decisions(trace.steps)
        if self.page is not None:
            yield from ("", self._say("page", page=self.page))

    def _say(self, key: str, **values: object) -> str:
        return say(key, **values).pick(self.language)

    def _failure(self, failure: AnswerFailed) -> Iterator[str]:
        if line := failure.outcome.line:
            text = "".join(self.source.split("\n")[line - 1 : line]).strip()
            yield f"    {self._say('line', line=line, text=text[:200])}"
        if failure.call is not None:
            yield f"  {self._say('arguments')}"
            yield from self._arguments(failure.call)

    def _steps(self, steps: list[PlayedStep], out: Output) -> Iterator[str]:
        row = "voter" if self.exercise.shows_votes else "node"
        for number, step in enumerate(steps, 1):
            first, *rest = wrap(step.text.pick(self.language), WIDTH - 3)
            yield f"  {number}. {first}"
            yield from (f"     {line}" for line in rest)
            for one in step.nodes:
                state = self._say(
                    row,
                    term=one.term,
                    vote=one.voted_for or "–",
                    commit=one.commit_index,
                    log=one.log,
                )
                yield out.paint(f"       {one.node}  {self._say(one.role)}  {state}", "dim")

    def _decisions(self, steps: list[PlayedStep]) -> Iterator[str]:
        """Yield the first wrong decision, and the last decisions."""
        groups = _grouped(steps)
        shown = {*range(len(groups))[-SHOWN_CALLS:]}
        for position, (_, calls) in enumerate(groups):
            if self.exercise.breaks_rule(calls[0]):
                shown.add(position)
                break
        left_out = 0
        for position, (number, calls) in enumerate(groups):
            if position not in shown:
                left_out += len(calls)
                continue
            if left_out:
                yield f"  {self._say('left_out', count=left_out)}"
                left_out = 0
            nodes = ", ".join(sorted({name_of(call.member) for call in calls}))
            words, result = "same_calls" if len(calls) > 1 else "call", calls[0].outcome.value
            yield f"  {self._say(words, step=number, node=nodes, count=len(calls), result=result)}"
            yield from self._arguments(calls[0])

    def _arguments(self, call: Call) -> Iterator[str]:
        return (f"    {line}" for line in self.exercise.describe(call, self.language))


def _grouped(steps: list[PlayedStep]) -> list[tuple[int, list[Call]]]:
    """Return each step's number with its identical calls, which stand where the last was."""
    groups: dict[tuple[int, str], list[Call]] = {}
    for number, step in enumerate(steps, 1):
        for call in step.calls:
            key = number, repr(call.arguments)
            groups[key] = [*groups.pop(key, []), call]
    return [(number, calls) for (number, _), calls in groups.items()]
