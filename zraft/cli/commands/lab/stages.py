"""The verdict on one stage of `zraft lab judge`, as text and as a document."""

import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from zraft.cli.output import Output
from zraft.cli.shared.language import WIDTH, wrap
from zraft.lab.judge.faults import Fault, rules, say
from zraft.lab.judge.report import Line, proof, seconds
from zraft.lab.judge.stages import STAGES, Stage
from zraft.lab.judge.verdict import Run, Verdict

MESSAGE_WIDTH = 100
_MARKS = {
    Verdict.PASSED: ("✓", "green"),
    Verdict.FAILED: ("✗", "red"),
    Verdict.INCONCLUSIVE: ("?", "yellow"),
}


def title_of(stage: Stage, language: str) -> str:
    """Return a stage's number, its name, and what happens in it."""
    return f"{stage.number:>2} {stage.name:<14} {say(f'stage_{stage.name}').pick(language)}"


def _task_of(stage: Stage, language: str) -> str:
    return say(f"task_{stage.name}").pick(language)


def _teaching(stage: Stage, language: str) -> str:
    return say("task", number=stage.number, task=_task_of(stage, language)).pick(language)


class StageReport(NamedTuple):
    """What is left of a run once its files are written."""

    stage: Stage
    verdict: Verdict
    reason: str | None
    fault: Fault | None
    proof: list[Line]
    elapsed_ms: int
    directory: Path | None
    again: str
    language: str

    @classmethod
    def of(
        cls,
        stage: Stage,
        run: Run,
        elapsed_ms: int,
        directory: Path | None,
        again: str,
        language: str,
    ) -> StageReport:
        """Return the report on a run."""
        text = run.fault.found if run.fault else run.missed
        reason = None if text is None else text.pick(language)
        lines = proof(run, language) if run.fault else []
        return cls(
            stage, run.verdict, reason, run.fault, lines, elapsed_ms, directory, again, language
        )

    @staticmethod
    def skipped(stage: Stage, language: str) -> dict[str, Any]:
        """Return the document of a stage that was not played, because an earlier one failed."""
        unplayed = StageReport(stage, Verdict.PASSED, None, None, [], 0, None, "", language)
        return unplayed.document() | {"verdict": "skipped"}

    def document(self) -> dict[str, Any]:
        """Return it for `--json`."""
        fault, directory = self.fault, self.directory
        return {
            "number": self.stage.number,
            "name": self.stage.name,
            "verdict": self.verdict.value,
            "elapsed_ms": self.elapsed_ms,
            "rule": fault and fault.rule,
            "reason": self.reason,
            "lesson": fault and rules()[fault.rule].lesson,
            "task": _task_of(self.stage, self.language),
            "proof": [{"at_ms": line.at_ms, "text": line.text} for line in self.proof],
            "output": [*fault.output] if fault else [],
            "directory": directory and str(directory),
            "page": directory and str(directory / "run.html"),
        }

    def lines(self, out: Output) -> Iterator[str]:
        """Yield it for a terminal."""
        yield f"{out.paint(*_MARKS[self.verdict])} {title_of(self.stage, self.language)}"
        if self.reason is None:
            return
        if self.fault is None:
            yield from _paragraph(f"{self._say('inconclusive')} {self.reason}")
            return
        rule = rules()[self.fault.rule]
        yield from ("", *(out.paint(line, "bold") for line in _paragraph(self.reason)))
        yield from ("", *_paragraph(self._say("rule", rule=rule.rule.pick(self.language))))
        if self.proof:
            notation = f" {self._say('notation')}" if self.fault.entry else ""
            yield from ("", f"  {self._say('proof')}{notation}", *self._proof(out))
        if self.fault.output:
            yield from ("", f"  {self._say('output')}")
            yield from (f"    {line}" for line in self.fault.output)
        if rule.lesson is not None or self.fault.rule == "answer":  # a crash is no matter of Raft
            yield from ("", *_paragraph(_teaching(self.stage, self.language)))
        yield ""
        if rule.lesson is not None:
            yield f"  {self._say('lesson', lesson=rule.lesson)}"
        if self.directory is not None:
            yield f"  {self._say('page', page=self.directory / 'run.html')}"
            yield f"  {self._say('files', directory=self.directory)}"
        yield from (f"  {self._say('again', command=self.again)}", "")

    def _say(self, sentence: str, **values: object) -> str:
        return say(sentence, **values).pick(self.language)

    def _proof(self, out: Output) -> Iterator[str]:
        for at_ms, text, message in self.proof:
            if message is None:
                first, *rest = (out.paint(line, "dim") for line in wrap(text, MESSAGE_WIDTH - 14))
            else:
                first, *rest = textwrap.wrap(text, MESSAGE_WIDTH - 14, subsequent_indent=" " * 9)
            yield f"  {seconds(at_ms):>10}  {first}"
            yield from (f"{'':14}{line}" for line in rest)


def closing_lines(
    reports: list[StageReport], total: int, language: str, *, is_foreign: bool
) -> Iterator[str]:
    """Yield the sum of all stages. If the chosen ones have passed, teach the next."""
    passed = sum(report.verdict is Verdict.PASSED for report in reports)
    if passed == len(STAGES):
        yield from wrap(say("no_proof").pick(language), WIDTH)
    elif passed == total and (later := STAGES[reports[-1].stage.number :]):
        yield from ("", *_paragraph(_teaching(later[0], language)), "")
    text = say("count", passed=passed, total=total)
    if open_ := [one.stage.name for one in reports if one.verdict is Verdict.INCONCLUSIVE]:
        text += say("count_inconclusive", stages=", ".join(open_))
    yield from wrap(text.pick(language), WIDTH)
    if is_foreign:
        yield from wrap(say("rules_off").pick(language), WIDTH)


def _paragraph(text: str) -> Iterator[str]:
    return (f"  {line}" for line in wrap(text, WIDTH))
