"""Recovers the order of a command line's arguments, which typer's parser does not keep."""

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Any, NamedTuple

LISTS = frozenset({"CALLS", "KINDS", "OPERATIONS", "TARGETS"})
"""The metavars of flags whose value is a list with commas."""


class Item(NamedTuple):
    """A flag with its value, or an argument. `flag` is empty for an argument."""

    words: list[str]
    flag: str = ""
    parameter: Any = None  # None if the flag is unknown


def items(words: Sequence[str], parameters: Sequence[Any]) -> Iterator[Item]:
    """Group words that contain no `--`, as the parser would."""
    options = [one for one in parameters if one.param_type_name == "option"]
    known = {flag: one for one in options for flag in (*one.opts, *one.secondary_opts)}
    with_value = {flag for flag, one in known.items() if not one.is_flag}
    rest = iter(words)
    for word in rest:
        if word == "-" or not word.startswith("-"):
            yield Item([word])
            continue
        if word.startswith("--"):
            flag, needs_value = word.partition("=")[0], word in with_value
        else:  # in -qn3, the first letter that takes a value takes the rest of the word
            taker = next((at for at, one in enumerate(word) if f"-{one}" in with_value), None)
            flag, needs_value = word[: taker and taker + 1], taker == len(word) - 1
        value = next(rest, None) if needs_value else None
        yield Item([word] if value is None else [word, value], flag, known.get(flag))


def with_lists_joined(words: Sequence[str], parameters: Sequence[Any]) -> list[str]:
    """Give each repetition of a list flag the earlier values too; the parser keeps the last.

    `--nemesis none`, or an empty list of kinds, cancels the earlier values instead.
    """
    joined: list[str] = []
    values: dict[str, list[str]] = {}
    for item in items(words, parameters):
        given = item.words[1:] or item.words[0].split("=", 1)[1:]
        if given and item.parameter is not None and item.parameter.metavar in LISTS:
            if item.parameter.metavar == "KINDS" and given[0].strip(", ").lower() in {"", "none"}:
                values.pop(item.flag, None)
            values.setdefault(item.flag, []).extend(given)
            joined += [item.flag, ",".join(values[item.flag])]
        else:
            joined += item.words
    return joined


def flags_behind_program(words: Sequence[str], parameters: Sequence[Any]) -> tuple[str, list[str]]:
    """Return the first word of the argument `program`, and the flags that follow it."""
    names = [one.name for one in parameters if one.param_type_name == "argument"]
    arguments: list[str] = []
    flags = []
    for item in items(words, parameters):
        if not item.flag:
            arguments += item.words
        elif len(arguments) > names.index("program"):
            flags.append(item.flag)
    return (arguments[names.index("program")] if flags else ""), flags


def switch_before(word: str, words: Sequence[str], parameters: Sequence[Any]) -> str:
    """Return the flag without a value that the argument `word` follows; empty if there is none."""
    for before, item in pairwise(items(words, parameters)):
        if item == Item([word]) and before.parameter is not None and before.parameter.is_flag:
            return before.flag
    return ""
