"""The mistakes that the judge can prove in a learner's node, and their texts."""

from collections.abc import Iterable
from functools import cache
from pathlib import Path
from typing import NamedTuple

import msgspec

from zraft._pickling import PicklableError
from zraft.lab.exercises.wording import Text
from zraft.lab.judge.record import Message

TEXTS = Path(__file__).parent / "texts"


class Rule(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A rule, the ways in which a run shows that it is broken, and the lesson that teaches it."""

    rule: Text
    found: dict[str, Text]
    lesson: str | None = None


class Fault(NamedTuple):
    """A broken rule, with its proof."""

    rule: str
    found: Text
    evidence: tuple[Message, ...] = ()
    output: tuple[str, ...] = ()  # lines of the program, made printable
    entry: str = ""  # the one at stake, as index/term

    def showing(self, messages: Iterable[Message | None]) -> Fault:
        """Return it with further evidence."""
        known = {one for one in (*self.evidence, *messages) if one is not None}
        return self._replace(evidence=(*sorted(known, key=lambda one: one.position),))

    def caused_by(self, cause: Fault | None) -> Fault:
        """Return it under the rule of an earlier mistake that explains it, if there is one."""
        if cause is None:
            return self
        both = cause._replace(found=cause.found + self.found, entry=cause.entry or self.entry)
        return both.showing(self.evidence)


class Broken(PicklableError):
    """A run has proved a fault."""

    def __init__(self, fault: Fault) -> None:
        super().__init__(fault)
        self.fault = fault


class Stalled(Broken):
    """The cluster did not do its work in time. Bad luck can cause that once."""

    may_be_luck = True


class NotReached(PicklableError):
    """A run did not get into the situation that it is about. That is not the node's fault."""

    def __init__(self, reason: str, *, may_be_luck: bool = True) -> None:
        super().__init__(reason)
        self.reason = say(f"missed_{reason}")
        self.may_be_luck = may_be_luck


@cache
def rules() -> dict[str, Rule]:
    """Return all rules by name."""
    return msgspec.toml.decode((TEXTS / "rules.toml").read_bytes(), type=dict[str, Rule])


@cache
def _words() -> dict[str, Text]:
    return msgspec.toml.decode((TEXTS / "words.toml").read_bytes(), type=dict[str, Text])


def say(sentence: str, /, **values: object) -> Text:
    """Return a sentence of `texts/words.toml`."""
    return _words()[sentence].format(**values)


def fault(
    name: str, *evidence: Message | None, output: Iterable[str] = (), **values: object
) -> Fault:
    """Return the fault that `texts/rules.toml` describes under a name such as `one-vote.twice`."""
    rule, _, way = name.partition(".")
    found = rules()[rule].found[way].format(**values)
    return Fault(rule, found, (), tuple(output), str(values.get("entry", ""))).showing(evidence)
