"""The exercises. Each searches only the kinds of moves that bear on its rule, to take seconds.

The checks `_is_wrong_…` only point a learner to the mistake in a run that has already failed. They
never decide a verdict (ADR 33). Each accepts the bolder rules that are known to be safe.
"""

import re
from collections.abc import Callable, Iterator
from typing import NamedTuple

import msgspec

from zraft.core.model import Settings
from zraft.lab.exercises import rules
from zraft.lab.exercises.answer import Answer, Call
from zraft.lab.exercises.arguments import (
    AppendRequest,
    Entry,
    Follower,
    Leader,
    Read,
    Reply,
    State,
    Voter,
    VoteRequest,
)
from zraft.lab.exercises.wording import Text, load_texts, say
from zraft.testing.explore.profiles import PLAIN, SINGLE_ENTRIES, Profile, budget
from zraft.testing.planted_bugs.patches import Patch
from zraft.text import printable


def _is_wrong_vote(is_granted: bool, voter: Voter, request: VoteRequest) -> bool:
    """Return whether this vote, or this refusal, is a mistake."""
    is_free = request.term >= voter.term and voter.voted_for in (None, request.candidate)
    own_end = voter.last_log_term, voter.last_log_index
    return is_granted != (is_free and (request.last_log_term, request.last_log_index) >= own_end)


def _is_wrong_append(log: list[Entry] | None, follower: Follower, request: AppendRequest) -> bool:
    """Return whether this new log, or this refusal, is a mistake."""
    previous = Entry(request.prev_log_index, request.prev_log_term)
    if request.term < follower.term or previous not in (Entry(0, 0), *follower.log):
        return log is not None
    if all(entry in follower.log for entry in request.entries):
        return log != follower.log
    return log != follower.log[: previous.index] + request.entries


def _is_wrong_commit(index: int, leader: Leader) -> bool:
    """Return whether this commit index is a mistake. A rule may advance in several steps."""
    due = _reached_by_a_majority(leader.match_index)
    if not _is_of_own_term(leader, due):
        due = 0
    if index <= leader.commit_index:
        return due > leader.commit_index
    return index > max(due, min(leader.match_index))


def _is_wrong_sync(may_leave: bool, reply: Reply, memory: State, disk: State) -> bool:
    """Return whether sending this reply, or holding it back, is a mistake."""
    has_vote = (disk.term, disk.voted_for) == (memory.term, memory.voted_for)
    has_log = (disk.term, disk.log) == (memory.term, memory.log)
    if may_leave:
        return reply.ok and not (has_vote if reply.kind == "vote" else has_log)
    is_awaited = reply.ok or reply.kind == "append"  # a candidate can do without a refusal
    return is_awaited and has_vote and has_log


def _is_wrong_read(is_answered: bool, leader: Leader, waiting: Read) -> bool:
    """Return whether answering this read, or letting it wait, is a mistake."""
    is_confirmed = _reached_by_a_majority(waiting.acked_rounds) >= waiting.round
    if not is_answered:
        return is_confirmed and _is_of_own_term(leader, leader.commit_index)
    is_in_doubt = any(entry.term < leader.term for entry in leader.log[leader.commit_index :])
    return is_in_doubt or not is_confirmed


def _reached_by_a_majority(numbers: list[int]) -> int:
    return sorted(numbers)[(len(numbers) - 1) // 2]


def _is_of_own_term(leader: Leader, index: int) -> bool:
    return Entry(index, leader.term) in leader.log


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
        _is_wrong_vote,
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
        _is_wrong_append,
        (_search(3, elections=2, writes=2, heartbeats=1, late=1),),
    ),
    Exercise(
        "commit",
        "new_commit_index",
        ("leader",),
        "int",
        rules.commit,
        _is_wrong_commit,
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
        _is_wrong_sync,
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
        _is_wrong_read,
        (
            _search(3, elections=1, writes=1, reads=1, cuts=2),
            _search(2, nodes=4, reads=2),
            _search(1, nodes=5, reads=1),
        ),
    ),
)
EXERCISES = {exercise.name: exercise for exercise in _ALL}
