"""`zraft lab exercise` and `zraft lab check`: hand out a rule to write, and judge the answer."""

import os
from pathlib import Path
from typing import NamedTuple

from zraft.advice import quoted, suggest
from zraft.cli.commands.lab.grades import GradeReport
from zraft.cli.errors import EXIT_CHECK_FAILED, EXIT_OK
from zraft.cli.options import CommandContext
from zraft.cli.output import document_of
from zraft.errors import ControlError, did_you_mean
from zraft.inputs.files import name_of
from zraft.lab.exercises.answer import read_answer
from zraft.lab.exercises.catalog import EXERCISES, Exercise
from zraft.lab.exercises.grader import Grade, Verdict, grade
from zraft.lab.exercises.wording import say
from zraft.lab.judge import faults, starter
from zraft.text import printable
lazy from zraft.lab.exercises.picture import picture_of
lazy from zraft.web.export import one_file


class _Submission(NamedTuple):
    exercise: Exercise
    text: str
    path: str


def list_exercises(run: CommandContext, language: str) -> int:
    """Print the name and the title of each exercise."""
    titles = {name: one.task(language).partition("\n")[0] for name, one in EXERCISES.items()}
    titles[starter.NAME] = faults.say("title").pick(language)
    listed = [{"name": name, "title": title} for name, title in titles.items()]
    document = document_of("zraft.lab.exercises/1", exercises=listed)
    run.out.result(document, lambda: run.out.lines(f"{one:<8}{titles[one]}" for one in titles))
    run.out.hint(suggest("lab exercise vote"))
    return EXIT_OK


def hand_out(run: CommandContext, name: str, language: str) -> int:
    """Write an exercise's file to the current directory, unless it is there."""
    names, name = [*EXERCISES, starter.NAME], name.removesuffix(".py")
    if name not in names:
        raise ControlError(
            f'there is no exercise "{printable(name)}"',
            why=f"there are: {', '.join(names)}",
            try_=suggest("lab exercise", did_you_mean(name, names) or "vote"),
        )
    file, is_new, lang = f"{name}.py", True, " --lang zh" * (language == "zh")
    if exercise := EXERCISES.get(name):
        template, command = exercise.template(language), f"zraft lab check {file}{lang}"
        written = say("written", file=file, function=exercise.function)
    else:
        template, command = starter.template(language), f"zraft lab judge{lang} -- python3 {file}"
        written = faults.say("written", file=file)
    try:
        with open(file, "x", encoding="utf-8") as stream:
            stream.write(template)
    except FileExistsError:
        is_new = False
    except OSError as error:
        raise ControlError(
            f"{file} cannot be written",
            why=str(error.strerror),
            try_="change to a directory that you may write to",
        ) from None
    document = document_of("zraft.lab.exercise/1", exercise=name, file=file, written=is_new)
    text = written if is_new else say("kept", file=file)
    run.out.result(document, lambda: run.out.lines([text.pick(language), f"    {command}"]))
    return EXIT_OK


def check_answers(run: CommandContext, files: list[str], language: str) -> int:
    """Judge the answers in these files, or else all in the current directory."""
    submissions = [one for file in files for one in _in_file(file)] or _in_directory()
    reports = []
    for exercise, text, path in submissions:
        with run.out.working(f"checking {name_of(path)}"):
            judgement = grade(exercise, text, path)
        page = _write_page(run, exercise, path, judgement, language)
        reports.append(GradeReport(exercise, name_of(path), text, judgement, page, language))
    ok = all(report.judgement.verdict is Verdict.RIGHT for report in reports)
    answers = [report.document() for report in reports]

    def human() -> None:
        for position, report in enumerate(reports):
            if position:
                run.out.line()
            run.out.lines(report.lines(run.out))
        names = [*EXERCISES, starter.NAME]
        if ok and (later := names[names.index(reports[-1].exercise.name) + 1 :]):
            run.out.line(say("next", name=later[0]).pick(language))

    run.out.result(document_of("zraft.lab.check/1", ok=ok, answers=answers), human)
    return EXIT_OK if ok else EXIT_CHECK_FAILED


def _in_file(path: str) -> list[_Submission]:
    """Return a file's answers. A file without one is never run: it may be any other program."""
    named = EXERCISES.get(path.removesuffix(".py"))
    if named is not None and not Path(path).is_file():
        path = named.file
        if not os.path.lexists(path):
            raise ControlError(f"there is no {path} here", try_=suggest("lab exercise", named.name))
    text = read_answer(path)
    if not text.strip():
        name = "vote" if named is None else named.name
        raise ControlError(
            f"{name_of(path)} is empty",
            why="your editor may not have saved it yet",
            try_="to start over, delete it, and then: " + suggest("lab exercise", name),
        )
    found = [_Submission(one, text, path) for one in EXERCISES.values() if one.is_answered_in(text)]
    if not found and Path(path).name == starter.FILE:
        raise ControlError(
            f"{name_of(path)} is a whole node, which has a judge of its own",
            try_=f"zraft lab judge -- python3 {quoted(path)}",
        )
    if not found:
        expected = EXERCISES.values() if named is None else [named]
        raise ControlError(
            f"{name_of(path)} answers no exercise",
            why=f"it defines no function {' or '.join(one.function for one in expected)}",
            try_="give your function the name that it had at first",
        )
    return found


def _in_directory() -> list[_Submission]:
    present = [one for one in EXERCISES.values() if Path(one.file).is_file()]
    if not present:
        raise ControlError(
            "there is no answer in this directory",
            why=f"it has none of {', '.join(one.file for one in EXERCISES.values())}",
            try_=(suggest("lab exercise vote"), suggest("lab check FILE")),
        )
    return [one for exercise in present for one in _in_file(exercise.file)]


def _write_page(
    run: CommandContext, exercise: Exercise, path: str, judgement: Grade, language: str
) -> str | None:
    """Write the run of a wrong answer as a page, and return its name."""
    if judgement.trace is None:
        return None
    recording = picture_of(exercise.name, judgement, language)
    recording["repeat"] = run.out.render(suggest("lab check", path))
    stem = Path(path).stem if path.endswith(".py") else exercise.name
    page = f"{stem}.run.html" if stem == exercise.name else f"{stem}.{exercise.name}.run.html"
    try:
        Path(page).write_text(one_file(recording, language), encoding="utf-8")
    except OSError as error:
        run.out.warning(f"{printable(page)} cannot be written: {error.strerror}")
        return None
    return printable(page)
