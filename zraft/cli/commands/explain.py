"""`zraft explain`: a short explanation of a concept, a problem, an event or an error code.

The texts come from elsewhere: concepts from docs/learn/concepts, events from
`zraft.events.catalog`, problems from their table, and errors from `zraft.errors`.
A concept names its lessons and its exercises.
docs/learn/concepts/glossary.toml adds the kinds of entries, and Chinese texts for Raft's words.
"""

import difflib
import re
import tomllib
from collections.abc import Iterator
from importlib import import_module
from itertools import pairwise
from pathlib import Path
from typing import Any

import msgspec
import typer

from zraft import errors
from zraft.advice import Advisor
from zraft.cli.errors import EXIT_INTERNAL, EXIT_OK, OTHER_EXIT_CODES
from zraft.cli.options import CommandContext, command
from zraft.cli.parameters import argument
from zraft.cli.shared.language import WIDTH, Language, chosen_language, wrap
from zraft.cluster.health.problems.codes import CODES
from zraft.errors import ConfigError, ControlError, ZraftError
from zraft.events.catalog import EVENTS
from zraft.lab.lesson import load, names
from zraft.protocol.results import Result

app = typer.Typer(add_completion=False, rich_markup_mode=None)

ERROR_MODULES = (
    "zraft.cli.commands.check.verbs",
    "zraft.cli.commands.logs.verbs",
    "zraft.transport.control",
    "zraft.cluster.lifecycle.up",
    "zraft.testing.rafttest.notation",
    "zraft.testing.checker.history",
    "zraft.protocol.wire",
)
"""Modules that define error classes outside `zraft.errors`."""

LOG_PAGE = "log-replication"

_BOLD = re.compile(r"\*\*(\w+(?: \w+)?)\*\*")  # a word or two; longer ones are emphasis
_ASIDE = re.compile(r" \(\[[^\]]+\]\([^)]+\)\)")  # a "see also" link in brackets
_EXERCISE = re.compile(r"`(zraft lab exercise \w+)`")
_REFERS_BACK = re.compile(r"(This|So) ")
_LEAD_IN = re.compile(r"(?<=\.) [^.]*:$")  # a last sentence that announces an example
_LINK = re.compile(r"\[([^\]]+)\]\([^)]+\)")


class Topic(Result, tag="zraft.explain/1", kw_only=True):
    """One explanation. `see` lists commands and files with more detail."""

    name: str
    kind: str  # idea, problem, event or error
    title: str
    text: list[str]  # paragraphs
    see: list[str]


class Topics(Result, tag="zraft.explain/1", kw_only=True):
    """The names of all that can be explained."""

    topics: list[str]


@command(
    app,
    "explain",
    examples=[
        "zraft explain terms",
        "zraft explain split vote",
        "zraft explain barrier",
        "zraft explain link-broken",
        "zraft explain election.won",
        "zraft explain unavailable",
        "zraft explain quorum --lang zh",
    ],
)
def explain(
    run: CommandContext,
    words: list[str] | None = argument(
        "[TOPIC]", "An idea, a problem, an event or an error code.", default=None
    ),
    lang: Language = None,
) -> int:
    """Explain an idea, problem, event, error code or exit code. Without TOPIC, list the ideas."""
    topic = " ".join(words or ())
    topics = {one.name: one for one in all_topics()}
    is_chinese = chosen_language(lang, run.environ) == "zh"
    translated = chinese_topics(topics)
    if not topic:
        return _list(run, topics, translated if is_chinese else [])
    by_key = {_key(name): one for name, one in topics.items()}
    for one in translated:  # a Chinese word gets a Chinese answer, whatever the terminal's language
        by_key[one.title] = topics[one.name] if lang == "en" else one
        if is_chinese:
            by_key[_key(one.name)] = one
    found = by_key.get(_key(topic))
    if found is None:
        known = {**topics, **dict.fromkeys(names())}
        near = difflib.get_close_matches(topic.lower(), known, n=3, cutoff=0.5)
        raise ControlError(
            f'nothing is called "{topic}"',
            why="a topic is an idea, a problem, an event or an error code",
            try_=tuple(
                f"zraft explain {name}" if name in topics else f"zraft lab run {name}"
                for name in near
            )
            or ("zraft explain",),
        )

    def human() -> None:
        run.out.line(run.out.paint(found.title, "bold"))
        for paragraph in found.text:
            run.out.line()
            for line in paragraph.split("\n"):
                for part in [line] if line.startswith("    ") else wrap(line, WIDTH):
                    run.out.line(part)
        run.out.line()
        for more in found.see:
            run.out.line(f"  {more}")

    run.out.result(found, human)
    return EXIT_OK


def _key(name: str) -> str:
    """Normalize a name, so that Followers matches follower, and pre-vote matches PreVote."""
    return re.sub("[ _-]|(?<=ss)es$", "", name.lower()).removesuffix("s")


def _list(run: CommandContext, topics: dict[str, Topic], translated: list[Topic]) -> int:
    ideas = [one.name for one in topics.values() if one.kind == "idea"]

    def human() -> None:
        run.out.lines(wrap(" ".join(sorted(ideas)), WIDTH))
        run.out.lines(f"{one.name:<26}{one.title}" for one in translated)
        run.out.message(f"and {len(topics) - len(ideas)} problems, events and error codes, by name")

    run.out.result(Topics(topics=[*topics]), human)
    return EXIT_OK


def all_topics() -> Iterator[Topic]:
    """Return everything that can be explained; of equal names, the last one counts."""
    pages = [path for path in sorted(_concepts().glob("*.md")) if path.stem != "README"]
    lessons = [load(name) for name in names()]
    see_of: dict[str, list[str]] = {}
    for words in (True, False):  # a page explains more than a word of another page
        for path in pages:
            title, *blocks = _blocks(path.read_text(encoding="utf-8"))
            runs = [f"zraft lab run {one.name}" for one in lessons if one.page == path.stem]
            see = [*runs, *_EXERCISE.findall(blocks[-1]), f"docs/learn/concepts/{path.name}"]
            see_of[path.stem] = see
            if words:
                yield from _words(blocks, see)
            else:
                title = title.lstrip("# ")
                text = [_plain(block) for block in _idea(blocks)]
                yield Topic(name=path.stem, kind="idea", title=title, text=text, see=see)
    yield from _problems()
    yield from _events()
    failures = {one.name: one for one in _errors()}
    yield from failures.values()
    for name, meaning in _glossary()["log"].items():
        if (error := failures.get(name)) is not None:  # config is both
            yield msgspec.structs.replace(error, text=[*error.text, f"In the log: {meaning}"])
        else:
            yield Topic(name=name, kind="idea", title=name, text=[meaning], see=see_of[LOG_PAGE])


def chinese_topics(topics: dict[str, Topic]) -> list[Topic]:
    """Return the topics that have a Chinese text, with the Chinese word as their title."""
    translated = []
    for name, (word, text) in _glossary()["chinese"].items():
        topic = topics[name]
        of_error = topic.text[:-1] if topic.kind == "error" else []  # it stays English
        translated.append(msgspec.structs.replace(topic, title=word, text=[*of_error, text]))
    return translated


def _glossary() -> dict[str, Any]:
    return tomllib.loads((_concepts() / "glossary.toml").read_text(encoding="utf-8"))


def _concepts() -> Path:
    """Return docs/learn/concepts, which is inside the package, or beside it in a checkout."""
    package = Path(errors.__file__).parent
    for directory in (package / "concepts", package.parent / "docs/learn/concepts"):
        if directory.is_dir():
            return directory
    raise ConfigError("the explanations are missing", why=f"there is no {package / 'concepts'}")


def _blocks(page: str) -> list[str]:
    """Return the parts of a page that empty lines separate; the first one is its title."""
    return [block for block in re.split(r"\n\s*\n", page.strip()) if block]


def _idea(blocks: list[str]) -> list[str]:
    """Return the paragraphs of a page before its first example."""
    idea: list[str] = []
    for block in blocks:
        if block.startswith(("    ", "```")):
            return idea[:-1] if idea[-1].endswith(":") else idea
        idea.append(block)
    return idea


def _words(blocks: list[str], see: list[str]) -> Iterator[Topic]:
    """Return the words that a page introduces in bold, each with the paragraph around it.

    A paragraph that continues a thought, or comments on an example, comes with the block before it.
    """
    for before, block in pairwise(["", *blocks]):
        if block.startswith(("    ", "```")):
            continue
        items = block.split("\n") if block.startswith("|") else re.split(r"\n(?=- )", block)
        for item in items:
            for word in _BOLD.findall(item):
                name = word.lower().replace(" ", "-")
                text = [_LEAD_IN.sub("", _plain(item))]
                if before and _REFERS_BACK.match(item):
                    text.insert(0, before if before.startswith("    ") else _plain(before))
                yield Topic(name=name, kind="idea", title=word, text=text, see=see)


def _plain(block: str) -> str:
    """Strip Markdown, and return one line per table row or paragraph."""
    text = _LINK.sub(r"\1", _ASIDE.sub("", block).replace("**", "").replace("`", ""))
    if not text.startswith("|"):
        return " ".join(text.removeprefix("- ").split())
    rows = [row.strip("| ").split("|") for row in text.split("\n") if not row.startswith("|-")]
    return "\n".join(" · ".join(cell.strip() for cell in row if cell.strip()) for row in rows)


def _problems() -> Iterator[Topic]:
    for code, kind in CODES.items():
        yield Topic(
            name=code,
            kind="problem",
            title=f"{code} ({kind.severity})",
            text=[_plain(kind.meaning), f"Try: {Advisor().render(kind.advice_for())}"],
            see=["zraft cluster status", f"docs/operate/problems.md#{code}"],
        )


def _events() -> Iterator[Topic]:
    for name, spec in EVENTS.items():
        yield Topic(
            name=name,
            kind="event",
            title=name,
            text=[spec.meaning.replace("`", ""), f"Fields: {', '.join(spec.fields)}"],
            see=[f"zraft logs tail -e {name}", "docs/reference/events.md"],
        )


def _errors() -> Iterator[Topic]:
    """Return each error by its code, and each exit code with the errors that have it."""
    exits: dict[int, list[str]] = {code: [text] for code, text in OTHER_EXIT_CODES.items()}
    for module in ERROR_MODULES:
        import_module(module)
    for error in _kinds(ZraftError):
        text = " ".join((error.__doc__ or "").replace("`", "").split())
        exits.setdefault(error.exit_code, []).append(f"{error.code}: {text}")
        yield Topic(
            name=error.code,
            kind="error",
            title=f"error[{error.code}]",
            text=[text, f"Exit code {error.exit_code}."],
            see=[],
        )
    internal = [OTHER_EXIT_CODES[EXIT_INTERNAL], f"Exit code {EXIT_INTERNAL}."]
    yield Topic(name="internal", kind="error", title="error[internal]", text=internal, see=[])
    for code, texts in exits.items():
        yield Topic(name=f"{code}", kind="error", title=f"Exit code {code}", text=texts, see=[])


def _kinds(kind: type[ZraftError]) -> Iterator[type[ZraftError]]:
    """Yield all kinds of errors that have a code of their own."""
    for error in kind.__subclasses__():
        if "code" in vars(error):
            yield error
        yield from _kinds(error)
