"""The lesson runner, which executes a lesson step by step on any `World`.

    expect event NAME [where …]      it happened after the last `do` or `let`, or will soon
    then   event NAME [where …]      as `expect`, but after what the line above found
    expect no event NAME [where …]   it has not happened since then
    expect answer where …            what the last command answered, as with `--json`
    expect everywhere KEY = VALUE    all running nodes have it, or will soon
    expect different KEY             they all have it, but not with one value
    expect logs equal                all nodes have the same entries, or will soon
    measure 150-300 [hint]           one curve of Figure 16; its fields are the next answer
    expect states equal              the hashes of their states, at one index

The condition after `where` is that of `zraft logs --where`. An event has the fields of
docs/reference/events.md. An answer also has `ok`, `elapsed_ms`, and `code` if the command failed.
"""

import contextlib
import fnmatch
import re
from collections.abc import Callable, Generator, Mapping
from typing import Any

import msgspec

from zraft.cluster.logs.where import Condition, parse_where
from zraft.errors import ControlError, NotFound, ZraftError
from zraft.events.writer import sentence
from zraft.lab.chinese import chinese_line
from zraft.lab.commands import nodes, parse_ms, run_command
from zraft.lab.figure_16 import draw, measure
from zraft.lab.lesson import Choice, Lesson, Step
from zraft.lab.world import Answer, Event, Settings, Setup, World

EXPECT_TIMEOUT_MS = 20_000
"""How long `expect` waits for its condition: several elections."""

SCALE = 10
TRIALS = 20

_VARIABLE = re.compile(r"\$(\w+)")
_WORD = re.compile(r"[a-z_]+")
_NUMBER = re.compile(r"-?\d+")


class StepResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of one step. `text` has node names substituted for variables such as `$old`.

    `told` describes what was observed, and `fields` holds it: an event, or a command's result.
    `told_zh` is its translation, if any: the output of commands is in English. Only `measure`
    yields results before it is `done`, as its curve grows.
    """

    step: Step
    text: str
    zh: str = ""
    choices: tuple[Choice, ...] = ()
    ok: bool = True
    done: bool = True
    told: str = ""
    told_zh: str = ""
    fields: dict[str, Any] = {}


class LessonRun:
    """One run of a lesson. Iterating over it executes the steps lazily."""

    def __init__(
        self,
        lesson: Lesson,
        make_world: Callable[[Setup], World],
        *,
        scale: int = SCALE,
        trials: int = TRIALS,
    ) -> None:
        """Prepare the run; no cluster starts before the first step.

        Args:
            lesson: what to play.
            make_world: makes its clusters, such as `CoreWorld`.
            scale: how much slower than usual `measure` is: timers have whole milliseconds.
            trials: how many leaders `measure` crashes for each curve.
        """
        self._scale = scale
        self._trials = trials
        self.lesson = lesson
        self.world: World | None = None
        self._make_world = make_world
        self._nodes: dict[str, str] = {}
        self._answer: Answer = {}
        self._since = 0  # how many events were known before the last `do`
        self._since_ms = 0.0  # and when it began: others may become known later
        self._found = -1  # the event that the last `expect` or `then` found

    def __iter__(self) -> Generator[StepResult]:
        """Play the steps, up to the first that does not hold."""
        try:
            for step in self.lesson.steps:
                if step.kind == "measure":
                    yield from self._measure(step)
                    continue
                played = self._play(step)
                yield played
                if not played.ok:
                    return
        finally:
            if self.world is not None:
                self.world.close()
                self.world = None

    def _play(self, step: Step) -> StepResult:
        text = self._named(step.text, step)
        if step.kind == "nodes":
            self._begin(step)
            return StepResult(step=step, text=text)
        if step.kind in {"say", "ask"}:  # for the reader
            choices = tuple(
                Choice(one.key, self._named(one.en, step), self._named(one.zh, step))
                for one in step.choices
            )
            return StepResult(step=step, text=text, zh=self._named(step.zh, step), choices=choices)
        if text.startswith("answer where "):
            return self._check_answer(step, text)
        if self.world is None:
            raise ControlError(f"{step.location}: there is no cluster", why="`nodes` comes first")
        match step.kind:
            case "do" | "do!":
                return self._do(self.world, step, text)
            case "expect" | "then":
                return self._expect(self.world, step, text)
            case "let":
                name, _, what = (part.strip() for part in text.partition("="))
                self._nodes[name] = self._choose(self.world, what)
                self._mark(self.world)
                return StepResult(step=step, text=text, told=self._nodes[name])
            case "show":
                logs = self.world.logs() if text == "logs" else {}
                fields = {name: msgspec.to_builtins(log) for name, log in logs.items()}
                return StepResult(step=step, text=text, fields=fields)
            case "wait":
                self.world.wait(parse_ms(text))
            case _:
                raise AssertionError(f"{step.kind} is a step without a meaning")
        return StepResult(step=step, text=text)

    def _named(self, text: str, step: Step) -> str:
        """Put the names of nodes in place of `$old`."""

        def name(match: re.Match[str]) -> str:
            if match[1] not in self._nodes:
                raise ControlError(
                    f"{step.location}: {match[0]} is not known", why="`let` is missing"
                )
            return self._nodes[match[1]]

        return _VARIABLE.sub(name, text)

    def _begin(self, step: Step) -> None:
        if self.world is not None:
            self.world.close()
        count, *pairs = step.text.split()
        keys = dict(pair.split("=", 1) for pair in pairs)
        settings: Settings = {key: _value(text) for key, text in keys.items()}
        self.world = self._make_world(Setup(int(count), settings, step.logs))
        self._since, self._since_ms, self._found = 0, 0.0, -1

    def _check_answer(self, step: Step, text: str) -> StepResult:
        """Check a condition on the last command's result, and report the fields that it uses."""
        condition = text.removeprefix("answer where ")
        words = dict.fromkeys(_WORD.findall(condition))
        found = {word: self._answer[word] for word in words if word in self._answer}
        told = ", ".join(f"{word}: {'–' if v is None else v}" for word, v in found.items())
        ok = parse_where(condition)(self._answer)
        return StepResult(step=step, text=text, ok=ok, told=told, fields=self._answer)

    def _measure(self, step: Step) -> Generator[StepResult]:
        """Measure one curve of Figure 16: `150-300`, or `150-300 hint`."""
        timeouts, _, hint = step.text.partition(" ")
        low, _, high = timeouts.partition("-")
        curves = measure(
            self._make_world,
            int(low),
            int(high),
            hint=bool(hint),
            trials=self._trials,
            scale=self._scale,
        )
        with contextlib.closing(curves):
            for crashed, curve in enumerate(curves, 1):
                self._answer = msgspec.to_builtins(curve)
                yield StepResult(
                    step=step,
                    text=step.text,
                    done=crashed == self._trials,
                    told=draw(curve),
                    fields=self._answer,
                )

    @staticmethod
    def _choose(world: World, what: str) -> str:
        """Wait for a leader, then return the node that `let` selects."""
        LessonRun._until(
            world, lambda: world.leader() is not None, world.now_ms + EXPECT_TIMEOUT_MS
        )
        kind, _, number = what.partition(" ")
        return nodes(world, "followers" if kind == "follower" else kind)[int(number or "1") - 1]

    def _mark(self, world: World) -> float:
        """Let `expect` see only what happens from now on."""
        self._since, self._since_ms, self._found = len(world.events), world.now_ms, -1
        return self._since_ms

    def _do(self, world: World, step: Step, text: str) -> StepResult:
        began_ms = self._mark(world)
        try:
            self._answer = run_command(world, text)
            told = str(self._answer.get("value", ""))
        except ZraftError as error:
            if isinstance(error, ControlError):
                raise
            self._answer = {"ok": False, "code": error.code}
            told = error.what
        self._answer["elapsed_ms"] = round(world.now_ms - began_ms)
        ok = self._answer["ok"] == (step.kind == "do")
        return StepResult(step=step, text=text, ok=ok, told=told, fields=self._answer)

    def _expect(self, world: World, step: Step, text: str) -> StepResult:
        what, _, condition = text.partition(" where ")
        holds: Condition = parse_where(condition) if condition else _anything
        end_ms = world.now_ms + EXPECT_TIMEOUT_MS
        told, told_zh, fields = "", "", {}
        match what.split():
            case ["event", name]:
                found = self._find(world, name, holds, end_ms, after=step.kind == "then")
                ok = found is not None
                if found is not None:
                    fields, told = found, f"{found['node']}: {found.get('msg') or sentence(found)}"
                    told_zh = chinese_line(found)
            case ["no", "event", name]:
                world.catch_up()
                ok = self._find(world, name, holds, world.now_ms) is None
                told, told_zh = f"no {name}", f"没有 {name}"
            case ["everywhere", key, "=", value]:
                ok = self._until(world, lambda: {*_values(world, key).values()} == {value}, end_ms)
                told, told_zh = f"all: {key}={value}", f"全部：{key}={value}"
            case ["different", key]:
                ok = self._until(world, lambda: len({*_values(world, key).values()}) > 1, end_ms)
                fields = _values(world, key)
                values = "  ".join(f"{name} {value}" for name, value in fields.items())
                told, told_zh = f"{key} differs on {values}", f"{key} 各不相同：{values}"
            case ["logs", "equal"]:
                ok = self._until(world, lambda: _logs_equal(world), end_ms)
                told, told_zh = "all logs are equal", "所有日志都相同"
            case ["states", "equal"]:
                ok = self._until(world, lambda: len({*world.digests().values()}) == 1, end_ms)
                fields = {name: digest for name, (_, digest) in world.digests().items()}
                told = "  ".join(f"{name} {digest[:8]}" for name, digest in fields.items())
            case _:
                raise ControlError(f"{step.location}: unknown kind of expectation: {text}")
        return StepResult(step=step, text=text, ok=ok, told=told, told_zh=told_zh, fields=fields)

    def _find(
        self, world: World, name: str, holds: Condition, end_ms: float, *, after: bool = False
    ) -> Event | None:
        """Return the first such event since the last `do`, or `after` the one found before."""
        position = self._found + 1 if after else self._since
        while True:
            for event in world.events[position:]:
                seen = fnmatch.fnmatchcase(event["event"], name) and event["t"] >= self._since_ms
                if seen and holds(event):
                    self._found = position
                    return event
                position += 1
            if world.now_ms >= end_ms:
                return None
            world.step()

    @staticmethod
    def _until(world: World, condition: Callable[[], bool], end_ms: float) -> bool:
        while not condition():
            if world.now_ms >= end_ms:
                return False
            world.step()
        return True


def _anything(_: Mapping[str, Any]) -> bool:
    return True


def _value(text: str) -> int | bool | str:
    if text in {"true", "false"}:
        return text == "true"
    return int(text) if _NUMBER.fullmatch(text) else text


def _values(world: World, key: str) -> dict[str, Any]:
    """Return a key's value on each running node; nothing unless they all have it."""
    try:
        return {
            name: world.get(key, at=name, timeout_ms=1000, stale=True)["value"]
            for name in world.running()
        }
    except NotFound:
        return {}


def _logs_equal(world: World) -> bool:
    return len({(log.first, *log.terms) for log in world.logs().values()}) == 1
