"""The format of a lesson: one text file, English and Chinese side by side.

    lesson two-leaders                       its name, which is also the file's
    title  Two leaders, one truth            below each text, its translation
       zh  两个领导者，一个真相
    about  stale leaders                     the concept that it teaches
    paper  §5.1, §5.3
    page   terms                             further reading: docs/learn/concepts/terms.md
    nodes  5 timing.pre_vote=false           a new cluster, and settings if they matter
    say    Five nodes, one leader.
       zh  五个节点，一个领导者（leader）。
    ask    Is that write safe?
       zh  这次写入安全吗？
       a   yes: a leader took it | 安全：领导者接受了
       b   no: two nodes are not a majority | 不安全：两个节点不是多数
       is  b
    let    old = leader                      names for nodes: `leader`, `follower 1`, `follower 2` …
    do     kv put color red                  a command of zraft, which must succeed
    do!    kv put color green --at $old      one that must fail
    wait   2s                                let time pass
    expect event election.won where term > 1 a condition to check: see `zraft.lab.runner`
    show   logs                              what to display

An indented line belongs to the line above it. `$old` is the node that `let` named. A cluster may
begin with logs from a figure, as the terms of their entries:

    nodes  3
       n1  1 1 4
"""

from pathlib import Path

import msgspec

from zraft.errors import ControlError

LESSONS = Path(__file__).parent / "lessons"
COURSE = tuple(
    """start election heartbeat followers timeout candidate one-vote split-vote figure-16 terms
    one-leader append replication commit retries rpc log-index machines forwarding consistency cap
    networks two-leaders candidate-meets-leader install-snapshot figure-7 figure-8
    sync slow-disk clocks members""".split()
)
"""All lessons, in the order in which they build on each other."""

HEAD = ("title", "about", "paper", "page")
STEPS = ("nodes", "say", "ask", "let", "do", "do!", "wait", "expect", "then", "show", "measure")
TRANSLATED = ("title", "say", "ask")


class Choice(msgspec.Struct, frozen=True):
    """One possible answer to a question."""

    key: str
    en: str
    zh: str


class Step(msgspec.Struct, frozen=True, kw_only=True):
    """One step. `text` is its argument, in English if there is a translation, `zh`."""

    kind: str
    text: str
    zh: str = ""
    choices: tuple[Choice, ...] = ()
    answer: str = ""
    logs: dict[str, tuple[int, ...]] = {}
    location: str = ""


class Lesson(msgspec.Struct, frozen=True, kw_only=True):
    """A validated lesson: every text has both languages, and every question has an answer."""

    name: str
    title: str
    title_zh: str
    about: str
    paper: str
    page: str
    steps: tuple[Step, ...]


def names() -> list[str]:
    """Return the names of all lessons, in the order of the course."""
    return list(COURSE)


def load(name: str) -> Lesson:
    """Return a lesson of this package by its name, which must be one of `names()`."""
    return parse((LESSONS / f"{name}.lesson").read_text(encoding="utf-8"), name)


def parse(text: str, name: str) -> Lesson:
    """Return the lesson in `text`.

    Raises:
        ControlError: a line is not of the format, or a text has no translation; it names the line.
    """
    head: dict[str, Step] = {}
    steps: list[Step] = []
    for block in _blocks(text, name):
        step = _step(block)
        if step.kind in STEPS:
            steps.append(step)
        elif step.kind in {"lesson", *HEAD} and not steps and step.kind not in head:
            head[step.kind] = step
        else:
            raise _wrong(step.location, f'"{step.kind}" is no step, or does not belong here')
    for kind in ("lesson", *HEAD):
        if kind not in head:
            raise _wrong(name, f'there is no line "{kind}"')
    if head["lesson"].text != name or not steps or steps[0].kind not in {"nodes", "say"}:
        raise _wrong(name, "it begins with its own name, and its first step is `nodes` or `say`")
    return Lesson(
        name=name,
        title=head["title"].text,
        title_zh=head["title"].zh,
        **{kind: head[kind].text for kind in HEAD[1:]},
        steps=tuple(steps),
    )


Line = tuple[str, str, str]
"""A line's location, its first word, and the rest."""


def _blocks(text: str, name: str) -> list[list[Line]]:
    """Return every line together with the indented ones below it."""
    blocks: list[list[Line]] = []
    for number, line in enumerate(text.splitlines(), 1):
        location = f"{name}.lesson:{number}"
        if not line.strip() or line.startswith("#"):
            continue
        key, _, rest = line.strip().partition(" ")
        if not line.startswith(" "):
            blocks.append([])
        elif not blocks:
            raise _wrong(location, "an indented line needs one above it")
        blocks[-1].append((location, key, rest.strip()))
    return blocks


def _step(block: list[Line]) -> Step:
    (location, kind, text), *below = block
    zh, answer = "", ""
    choices: list[Choice] = []
    logs: dict[str, tuple[int, ...]] = {}
    for where, key, value in below:
        if key == "zh" and kind in TRANSLATED:
            zh = value
        elif key == "is" and kind == "ask":
            answer = value
        elif len(key) == 1 and kind == "ask":
            en, _, other = (part.strip() for part in value.partition("|"))
            if not en or not other:
                raise _wrong(where, "an answer is written `English | 中文`")
            choices.append(Choice(key, en, other))
        elif kind == "nodes":
            logs[key] = tuple(int(term) for term in value.split())
        else:
            raise _wrong(where, f'"{key}" does not belong below "{kind}"')
    if kind in TRANSLATED and not zh:
        raise _wrong(location, "this text has no translation: a line `zh` is missing below it")
    if kind == "ask" and answer not in [choice.key for choice in choices]:
        raise _wrong(location, "a question has answers, and a line `is` that names the right one")
    return Step(
        kind=kind,
        text=text,
        zh=zh,
        choices=tuple(choices),
        answer=answer,
        logs=logs,
        location=location,
    )


def _wrong(location: str, why: str) -> ControlError:
    return ControlError(
        f"{location}: this is not a lesson", why=why, try_="see zraft/lab/lesson.py"
    )
