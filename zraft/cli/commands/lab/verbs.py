"""`zraft lab`: interactive Raft lessons, run on the core or on real processes.

The lessons are text files (`zraft.lab.lesson`). This module presents them in the terminal: it
prints each step, asks its questions, and shows the observed results.
"""

import contextlib
import sys
from collections.abc import Mapping
from typing import Annotated, Any

from zraft.advice import suggest
from zraft.cli.errors import EXIT_CHECK_FAILED, EXIT_OK
from zraft.cli.options import CommandContext, command, noun
from zraft.cli.output import document_of
from zraft.cli.parameters import argument, option, switch
from zraft.cli.shared.language import WIDTH, Language, chosen_language, wrap
from zraft.errors import ControlError, did_you_mean
lazy from zraft.cli.commands.lab.exercises import check_answers, hand_out, list_exercises
lazy from zraft.cli.commands.lab.judge import judge_node
lazy from zraft.lab.core_world import CoreWorld
lazy from zraft.lab.lesson import Lesson, load, names
lazy from zraft.lab.progress import add_done, read_progress
lazy from zraft.lab.real_world import RealWorld
lazy from zraft.lab.runner import SCALE, LessonRun, StepResult
lazy from zraft.lab.steps import lesson_document, step_document
lazy from zraft.lab.world import Setup, World

app = noun(
    "lab",
    "Learn Raft: lessons ask, show and explain; in exercises, you write its rules.",
    ["zraft lab next", "zraft lab run two-leaders --real", "zraft lab exercise vote"],
)

TRIALS = 20
WORDS = {
    "en": {
        "answer": "your answer: ",
        "unasked": "answered for you, because there is no input",
        "right": "Yes. Watch:",
        "wrong": "It is {}. Watch why:",
        "failed": "this did not happen",
        "down": "down",
        "terms": "terms of the entries; in brackets: not known to be committed",
        "more": "More:",
        "done": "{} of {} lessons done.",
        "next": "Next:",
    },
    "zh": {
        "answer": "你的答案：",
        "unasked": "没有输入，已自动作答",
        "right": "对。请看：",
        "wrong": "答案是 {}。看看为什么：",
        "failed": "这没有发生",
        "down": "已停止",
        "terms": "条目的任期；括号内：尚不知道是否已提交",
        "more": "更多：",
        "done": "已完成 {}/{} 课。",
        "next": "下一课：",
    },
}

Real = Annotated[bool, switch("Run the lesson on a temporary real cluster.")]


@command(app, "lab list", examples=["zraft lab list", "zraft lab list --lang zh"])
def list_(run: CommandContext, lang: Language = None) -> None:
    """List all lessons, in the order in which they build on each other."""
    language = chosen_language(lang, run.environ)
    done = read_progress(run.environ).done
    lessons = [load(name) for name in names()]
    listed = [lesson_document(one) | {"done": one.name in done} for one in lessons]

    def human() -> None:
        width = max(len(lesson.name) for lesson in lessons)
        for lesson in lessons:
            mark = run.out.paint("✓", "green") if lesson.name in done else " "
            title = lesson.title_zh if language == "zh" else lesson.title
            run.out.line(f"{mark} {lesson.name:<{width}}  {title}")
        run.out.hint(suggest("lab next"))

    run.out.result(document_of("zraft.lab.list/1", lessons=listed), human)


@command(
    app,
    "lab run",
    examples=["zraft lab run two-leaders", "zraft lab run cap --real", "zraft lab run cap --json"],
)
def run_(
    run: CommandContext,
    name: str = argument("LESSON", "Its name: see zraft lab list."),
    real: Real = False,
    trials: int = option(
        "N", "With figure-16: leaders to crash for each line.", default=TRIALS, min=1
    ),
    lang: Language = None,
) -> int:
    """Play a lesson. With --no-input, it does not wait for your answers.

    Exit 8: something did not happen as the lesson says.
    """
    if name not in names():
        meant = did_you_mean(name, names())
        raise ControlError(
            f'there is no lesson "{name}"',
            try_=(suggest("lab run", meant),) if meant else (suggest("lab list"),),
        )
    language = chosen_language(lang, run.environ)
    return LessonPresenter(run, load(name), language, real, trials).teach()


@command(app, "lab next", examples=["zraft lab next"])
def next_(run: CommandContext, real: Real = False, lang: Language = None) -> int:
    """Play the first lesson that you have not finished."""
    done = read_progress(run.environ).done
    left = [name for name in names() if name not in done]
    if not left:
        raise ControlError("you have finished all lessons", try_=suggest("lab list"))
    language = chosen_language(lang, run.environ)
    return LessonPresenter(run, load(left[0]), language, real, TRIALS).teach()


@command(app, "lab exercise", examples=["zraft lab exercise", "zraft lab exercise vote"])
def exercise(
    run: CommandContext,
    name: str = argument("[EXERCISE]", "vote, append, commit, sync, read or node.", default=""),
    lang: Language = None,
) -> int:
    """Write a file with a rule of Raft and an empty function. Without EXERCISE, list them.

    The file is EXERCISE.py, in the current directory. One that exists is never overwritten.
    The exercise "node" is all of Raft, for zraft lab judge.
    """
    language = chosen_language(lang, run.environ)
    return hand_out(run, name, language) if name else list_exercises(run, language)


@command(app, "lab check", examples=["zraft lab check", "zraft lab check vote.py"])
def check(
    run: CommandContext,
    files: list[str] | None = argument(
        "[FILE]...", "Your answers (default: those in the current directory).", default=None
    ),
    lang: Language = None,
) -> int:
    """Put your function into the Raft core, and search for a run in which it does harm.

    Such a run is printed, and saved as a page in the current directory.

    Exit 8: an answer does harm, keeps the cluster from working, or has an error.
    """
    return check_answers(run, files or [], chosen_language(lang, run.environ))


@command(
    app,
    "lab judge",
    examples=[
        "zraft lab judge -- python3 node.py",
        "zraft lab judge --stage figure-8 -- ./raft",
        "zraft lab judge --all --seed 7 -- ruby raft.rb",
    ],
)
def judge(
    run: CommandContext,
    program: list[str] | None = argument(
        "-- COMMAND", "What starts one node, in any language.", default=None
    ),
    stages: list[str] | None = option(
        "STAGE", "Only this stage, by name or number; may be repeated.", names="--stage"
    ),
    all_: bool = switch("Go on after a stage has failed."),
    seed: int = option("N", "Chooses the random faults.", default=1, min=0),
    lang: Language = None,
) -> int:
    """Take your own Raft node through ten stages, and name the first rule that it breaks.

    The node speaks Maelstrom's protocol for lin-kv; zraft lab exercise node writes a start.
    Each stage's messages, and a page that plays them, are saved in ./judge-runs.

    Exit 8: a stage has failed.
    """
    language = chosen_language(lang, run.environ)
    return judge_node(run, program or [], stages or [], goes_on=all_, seed=seed, language=language)


class LessonPresenter:
    """Plays one lesson at the terminal, or for a program."""

    def __init__(
        self, run: CommandContext, lesson: Lesson, language: str, real: bool, trials: int
    ) -> None:
        self._run = run
        self._out = run.out
        self._lesson = lesson
        self._language = language
        self._words = WORDS[language]
        self._real = real
        self._trials = trials
        self._showed_logs = False
        self._prints = not run.out.machine and not run.out.quiet

    def teach(self) -> int:
        """Play all steps; return the exit code."""
        if self._prints:
            self._begin()
        steps: list[dict[str, Any]] = []
        ok = True
        scale = 1 if self._real else SCALE
        play = LessonRun(self._lesson, self._make_world, scale=scale, trials=self._trials)
        with contextlib.closing(iter(play)) as performance:  # also when you interrupt it
            for played in performance:
                if not played.done:
                    continue
                ok = played.ok
                steps.append(step_document(played))
                if self._prints:
                    self._show(played)
        if ok:
            done = add_done(self._lesson.name, self._run.environ).done
            if self._prints:
                self._end(done)
        document = document_of(
            "zraft.lab.run/1", ok=ok, lesson=self._lesson.name, real=self._real, steps=steps
        )
        self._out.result(document, lambda: None)
        return EXIT_OK if ok else EXIT_CHECK_FAILED

    def _make_world(self, setup: Setup) -> World:
        if self._real:
            with self._out.working("starting processes"):
                world = RealWorld(setup, environ=self._run.environ)
            self._out.hint(
                "watch it elsewhere: " + suggest("logs tail -f", cluster=world.cluster.name)
            )
            return world
        return CoreWorld(setup)

    # ------------------------------------------------------------------------------ at the terminal

    def _begin(self) -> None:
        title = self._lesson.title_zh if self._language == "zh" else self._lesson.title
        self._out.line(f"{self._out.paint(title, 'bold')}   {self._lesson.paper}")

    def _end(self, done: list[str]) -> None:
        self._out.line()
        self._out.line(f"{self._words['more']} " + suggest("explain", self._lesson.page))
        left = [name for name in names() if name not in done]
        self._out.line(self._words["done"].format(len(names()) - len(left), len(names())))
        if left:
            lesson = load(left[0])
            title = lesson.title_zh if self._language == "zh" else lesson.title
            self._out.line(f"{self._words['next']} " + suggest("lab next") + f"   ({title})")

    def _show(self, played: StepResult) -> None:
        out, step = self._out, played.step
        match step.kind:
            case "say":
                self._say(played)
            case "ask":
                self._say(played)
                self._ask(played)
            case "do" | "do!":
                out.line(f"    $ zraft {played.text}")
                if played.told:
                    out.line(out.paint(f"      {played.told}", "dim"))
            case "expect" | "then" if played.ok and played.told:
                told = (played.told_zh if self._language == "zh" else "") or played.told
                out.line(f"    {out.paint('✓', 'green')} {told}")
            case "measure":
                out.line(f"    {_curve(played.fields)}  {played.told}".rstrip())
            case "show":
                self._show_logs(played.fields)
            case _:
                pass
        if not played.ok:
            out.line(f"    {out.paint('✗', 'red')} {self._words['failed']}: {played.text}")
        out.stdout.flush()

    def _say(self, played: StepResult) -> None:
        self._out.line()
        for line in wrap(played.zh if self._language == "zh" else played.text, WIDTH):
            self._out.line(line)

    def _ask(self, played: StepResult) -> None:
        """Print the choices, and wait for an answer unless input is disabled."""
        step = played.step
        for choice in played.choices:
            text = choice.zh if self._language == "zh" else choice.en
            self._out.line(f"  {choice.key}) {text}")
        if self._run.no_input:
            self._out.line(f"  → {step.answer}   ({self._words['unasked']})")
            return
        keys = [choice.key for choice in step.choices]
        answer = ""
        while answer not in keys:
            self._out.stdout.write(f"  {self._words['answer']}")
            self._out.stdout.flush()
            line = sys.stdin.readline()
            if not line:
                raise KeyboardInterrupt
            answer = line.strip().lower()[:1]
        feedback = self._words["right" if answer == step.answer else "wrong"].format(step.answer)
        self._out.line(f"  {self._out.paint(feedback, 'bold')}")

    def _show_logs(self, logs: Mapping[str, Any]) -> None:
        """Print each log as the terms of its entries."""
        for name, log in logs.items():
            first, terms, commit = log["first"], log["terms"], log["commit"]
            safe = len(terms) if commit is None else max(0, commit - first + 1)
            cells = [*map(str, terms[:safe]), *(f"({term})" for term in terms[safe:])]
            start = f"… {first}: " if first > 1 else ""
            state = f"   {self._words['down']}" if commit is None else ""
            self._out.line(f"    {name}  {start}{' '.join(cells)}{state}")
        if not self._showed_logs:
            self._out.line(self._out.paint(f"    {self._words['terms']}", "dim"))
        self._showed_logs = True


def _curve(fields: Mapping[str, Any]) -> str:
    """Return the numbers of one line of Figure 16."""
    hint = " +" if fields["hint"] else "  "
    numbers = [fields["median_ms"], fields["worst_ms"]]
    median, worst = (f"{'–' if number is None else round(number):>5}" for number in numbers)
    return f"{fields['low_ms']}–{fields['high_ms']} ms{hint} median {median}  worst {worst}"
