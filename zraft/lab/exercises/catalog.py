"""The exercises. Each searches only the kinds of moves that bear on its rule, to take seconds."""

import re
from collections.abc import Callable, Iterator
from typing import NamedTuple

import msgspec

from zraft.core.model import Settings
from zraft.lab.exercises import mistakes, rules
from zraft.lab.exercises.answer import Answer, Call
from zraft.lab.exercises.wording import Text, load_texts, say
from zraft.testing.explore.profiles import PLAIN, SINGLE_ENTRIES, Profile, budget
from zraft.testing.planted_bugs.patches import Patch
from zraft.text import printable


class Exercise(NamedTuple):
    """A function to write, how it gets into the core, and where to search for its harm."""

    name: str
    function: str
    parameters: tuple[str, ...]
    returns: str  # a key of `arguments.RESULTS`
    patches: Callable[[Answer], list[Patch]]
    is_mistake: Callable[..., bool]  # takes a result, and then the arguments
    profiles: tuple[Profile, ...]
    shows_votes: bool = False  # in the states of a run

    @property
    def file(self) -> str:
        """The name of the file that a learner gets."""
        return f"{self.name}.py"

    def task(self, language: str) -> str:
        """Return the rule and the arguments in words. The first line is the title."""
        return load_texts("tasks", dict[str, Text])[self.name].pick(language)

    def template(self, language: str) -> str:
        """Return the file that a learner starts from."""
        text = f"{self.task(language)}\n{say('how', file=self.file).pick(language)}"
        comment = "".join(f"# {line}".rstrip() + "\n" for line in text.splitlines())
        return f"{comment}\n\n{self.stub(language)}"

    def stub(self, language: str) -> str:
        """Return the empty function."""
        head = f"def {self.function}({', '.join(self.parameters)}):"
        return f"{head}\n    return ...  # {say('here').pick(language)}\n"

    def breaks_rule(self, call: Call) -> bool:
        """Return whether a call gave a result that the task's rule does not allow."""
        return call.outcome.error is None and self.is_mistake(call.outcome.value, *call.arguments)

    def describe(self, call: Call, language: str) -> Iterator[str]:
        """Yield the arguments of a call, what it printed, and a mark if its result was wrong."""
        for name, argument in zip(self.parameters, call.arguments, strict=True):
            fields = msgspec.structs.asdict(argument).items()
            yield f"{name}: {', '.join(f'{key}={value!r}' for key, value in fields)}"
        for line in call.outcome.printed.splitlines():
            yield say("printed", text=printable(line)).pick(language)
        if self.breaks_rule(call):
            yield say("mistake").pick(language)

    def is_answered_in(self, text: str) -> bool:
        """Return whether a file is about this exercise, even one that is not valid Python."""
        pattern = rf"^[^\S\n]*(async )?def\s+{self.function}\b|^{self.function}\b"
        return re.search(pattern, text, re.MULTILINE) is not None


def _search(moves: int, nodes: int = 3, settings: Settings = PLAIN, **counts: int) -> Profile:
    return Profile("exercise", moves, budget(moves, **counts), nodes, settings=settings)


_ALL = (
    Exercise(
        "vote",
        "grant_vote",
        ("voter", "request"),
        "bool",
        rules.vote,
        mistakes.vote,
        (
            _search(2, elections=1, writes=1),  # of equally short runs, these are the plainest
            _search(3, elections=2, writes=1, cuts=1),
            _search(2, elections=1, restarts=1, late=1),
        ),
        shows_votes=True,
    ),
    Exercise(
        "append",
        "accept_append",
        ("follower", "request"),
        "log",
        rules.append,
        mistakes.append,
        (_search(3, elections=2, writes=2, heartbeats=1, late=1),),
    ),
    Exercise(
        "commit",
        "new_commit_index",
        ("leader",),
        "int",
        rules.commit,
        mistakes.commit,
        (
            _search(3, settings=SINGLE_ENTRIES, elections=2, writes=1, cuts=1),
            _search(2, nodes=4, writes=2),
            _search(1, nodes=5, writes=1),
        ),
    ),
    Exercise(
        "sync",
        "may_reply",
        ("reply", "memory", "disk"),
        "bool",
        rules.sync,
        mistakes.sync,
        (
            _search(3, elections=2, writes=1, crashes=1),
            _search(2, elections=1, heartbeats=1, late=1, crashes=1),
        ),
        shows_votes=True,
    ),
    Exercise(
        "read",
        "may_read",
        ("leader", "read"),
        "bool",
        rules.read,
        mistakes.read,
        (
            _search(3, elections=1, writes=1, reads=1, cuts=2),
            _search(2, nodes=4, reads=2),
            _search(1, nodes=5, reads=1),
        ),
    ),
)
EXERCISES = {exercise.name: exercise for exercise in _ALL}
