"""Plain words, in both languages, for what the explorer reports in the terms of the core."""

import re
from functools import cache
from pathlib import Path

import msgspec

from zraft.testing.explore.counterexample import Move
from zraft.testing.log_lines import name_of

TEXTS = Path(__file__).parent / "texts"


class Text(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A text in English and in Chinese."""

    en: str
    zh: str

    def pick(self, language: str) -> str:
        """Return it in one language."""
        return self.zh if language == "zh" else self.en

    def format(self, *values: object, **named: object) -> Text:
        """Fill in both languages."""
        return Text(self.en.format(*values, **named), self.zh.format(*values, **named))

    def __add__(self, other: Text) -> Text:
        return Text(f"{self.en} {other.en}", self.zh + other.zh)


class Harm(Text, frozen=True):
    """What the violations that match a pattern mean."""

    pattern: str
    exercise: str | None = None  # the only one that these words fit
    is_unsafe: bool = True  # it breaks safety rather than progress
    is_prevented: bool = False  # the run stops before the last decision is carried out
    lost: str = ""  # the entry that the picture marks: `2/1`, or only its index


def load_texts[T](name: str, kind: type[T]) -> T:
    """Return the content of a file in `texts/`."""
    return msgspec.toml.decode((TEXTS / f"{name}.toml").read_bytes(), type=kind)


@cache
def _words() -> dict[str, Text]:
    return load_texts("words", dict[str, Text])


def say(key: str, **values: object) -> Text:
    """Return a sentence of `texts/words.toml`."""
    return _words()[key].format(**values)


def harm_of(violation: str, exercise: str) -> Harm:
    """Return what a violation means in an exercise, with its nodes and entries filled in."""
    for harm in load_texts("harms", dict[str, Harm]).values():
        if harm.exercise in (None, exercise) and (found := re.search(harm.pattern, violation)):
            text = harm.format(*map(_with_names, found.groups()))
            lost = harm.lost.format(*found.groups())
            return msgspec.structs.replace(harm, en=text.en, zh=text.zh, lost=lost)
    text = say("other_harm", violation=violation)
    return Harm(text.en, text.zh, pattern="")


def _with_names(text: str) -> str:
    """Turn a set of members, `{1, 2}`, into `n1, n2`."""
    return re.sub(r"\d+", r"n\g<0>", text.strip("{}")) if text.startswith("{") else text


def move_text(move: Move) -> Text:
    """Return a move of the explorer as sentences."""
    node, commands, message = name_of(move.input.member), move.input.commands, move.input.message
    if message is not None:
        kind = type(message).__name__
        text = say("late", node=node, kind=kind, sender=name_of(message.src), term=message.term)
    else:
        text = say(commands[-1].split()[0], node=node)
        if commands[0].startswith("step-down"):
            text = say("step-down", node=node) + text
        if (times := commands.count(commands[-1])) > 1:
            text += say("times", times=times)
    if move.unreached:
        text += say("unreached", nodes=", ".join(map(name_of, move.unreached)))
    for member in move.crashed:
        text += say("crashed", node=name_of(member))
    return text + say("cut") if move.is_cut else text
