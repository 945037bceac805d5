"""`zraft lab judge`: take a learner's node through the stages, and keep the files of each."""

import shutil
import tempfile
from contextlib import suppress
from pathlib import Path

from zraft import clock
from zraft.advice import quoted, suggest
from zraft.cli.commands.lab.stages import StageReport, closing_lines, title_of
from zraft.cli.errors import EXIT_CHECK_FAILED, EXIT_OK
from zraft.cli.options import CommandContext
from zraft.cli.output import document_of
from zraft.errors import ControlError, did_you_mean
from zraft.lab.judge import verdict
from zraft.lab.judge.picture import picture_of
from zraft.lab.judge.program import supervised
from zraft.lab.judge.report import transcript
from zraft.lab.judge.stages import STAGES, Stage
from zraft.lab.judge.verdict import Judge, Verdict
from zraft.system.interrupts import interrupt_later
from zraft.text import printable
from zraft.web.export import one_file

RUNS = Path("judge-runs")


def judge_node(
    run: CommandContext,
    program: list[str],
    wanted: list[str],
    *,
    goes_on: bool,
    seed: int,
    language: str,
) -> int:
    """Play the stages in order, and print each verdict when it is known."""
    stages, out = _chosen(wanted), run.out
    if not program:
        raise ControlError(
            "there is no command that starts your node",
            try_=(suggest("lab exercise node"), suggest("lab judge -- python3 node.py")),
        )
    for stage in stages:  # or the files of one that is not reached would pass for this run's
        _clear(stage)
    reports: list[StageReport] = []
    with (
        tempfile.TemporaryDirectory(prefix="zraft-judge-", ignore_cleanup_errors=True) as scratch,
        supervised(program, run.environ) as command,
    ):
        judge = Judge(command, seed, Path(scratch, "stage"))
        for stage in stages:
            began_ms = clock.monotonic_ms()
            with out.working(f"  {title_of(stage, language)}"):
                played = judge.play(stage)
            again = _command_for(stage, judge, program, language)
            directory = _keep(run, stage, played, again, language)
            elapsed_ms = clock.monotonic_ms() - began_ms
            reports.append(StageReport.of(stage, played, elapsed_ms, directory, again, language))
            if not out.machine and not out.quiet:
                out.lines(reports[-1].lines(out))
                out.stdout.flush()
            if played.verdict is Verdict.FAILED and not goes_on:
                break
    ok = all(report.verdict is not Verdict.FAILED for report in reports)
    played_stages = {report.stage: report.document() for report in reports}
    document = document_of(
        "zraft.lab.judge/1",
        ok=ok,
        seed=seed,
        rules_checked=not judge.knowledge.is_foreign,
        stages=[played_stages.get(one) or StageReport.skipped(one, language) for one in stages],
    )
    closing = closing_lines(reports, len(stages), language, is_foreign=judge.knowledge.is_foreign)
    out.result(document, lambda: out.lines(closing))
    return EXIT_OK if ok else EXIT_CHECK_FAILED


def _chosen(wanted: list[str]) -> list[Stage]:
    """Return the stages with these names or numbers, in teaching order; all if none is named."""
    known = {word: stage for stage in STAGES for word in (stage.name, str(stage.number))}
    words = [word.strip() for one in wanted for word in one.split(",")]
    for word in words:
        if word not in known:
            meant = did_you_mean(word, [stage.name for stage in STAGES])
            raise ControlError(
                f'--stage: there is no stage "{printable(word)}"',
                why=f"there are: {', '.join(f'{one.number} {one.name}' for one in STAGES)}",
                try_=f"--stage {meant}" if meant else (),
            )
    return [stage for stage in STAGES if not words or stage in map(known.get, words)]


def _command_for(stage: Stage, judge: Judge, program: list[str], language: str) -> str:
    """Return the command that plays a stage again."""
    flags = f"--stage {stage.name}"
    if stage.name == "random":
        flags = f"{'--stage restarts ' * judge.knowledge.survives_kills}{flags}"
        flags += f" --seed {judge.knowledge.seed}"
    flags += " --lang zh" * (language == "zh")
    return f"zraft lab judge {flags} -- {' '.join(map(quoted, program))}"


def _directory_of(stage: Stage) -> Path:
    return RUNS / f"{stage.number}-{stage.name}"


def _clear(stage: Stage) -> None:
    """Remove the files of a stage's earlier run. Any that the user has put beside them stay."""
    directory = _directory_of(stage)
    with suppress(OSError):  # `_keep` reports a directory that cannot be written
        for pattern in ("run.html", "messages.jsonl", "n[1-5].stderr"):
            for file in directory.glob(pattern):
                file.unlink()
        directory.rmdir()


def _keep(
    run: CommandContext, stage: Stage, played: verdict.Run, again: str, language: str
) -> Path | None:
    """Write the files of a stage's run, and return their directory."""
    directory = _directory_of(stage)
    page = one_file(picture_of(stage.name, played, language) | {"repeat": again}, language)
    try:
        with interrupt_later():
            directory.mkdir(parents=True, exist_ok=True)
            for file in played.directory.glob("*.stderr"):
                shutil.copyfile(file, directory / file.name)
            with (directory / "messages.jsonl").open("wb") as messages:
                messages.writelines(line + b"\n" for line in transcript(played, language))
            (directory / "run.html").write_text(page, encoding="utf-8")
    except OSError as error:
        run.out.warning(f"the files of this stage cannot be kept in {directory}: {error.strerror}")
        return None
    return directory
