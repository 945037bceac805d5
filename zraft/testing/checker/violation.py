"""The violations that the checkers of the store, of locks and of queues report."""

from typing import NamedTuple

from zraft.testing.checker.store_history import Answer, Item

MAX_ITEMS = 3


class StoreViolation(NamedTuple):
    """One violation: the rule, the revision, when it became visible, and a description."""

    rule: str
    revision: int
    at_ns: int
    why: str


def spell(answer: Answer) -> str:
    """Format a step's result or a list of events briefly."""
    if not isinstance(answer, list):
        return "nothing" if answer is None else str(answer)
    words = [_spell_item(item) for item in answer[:MAX_ITEMS]]
    if len(answer) > MAX_ITEMS:
        words.append(f"{len(answer) - MAX_ITEMS} more")
    return ", ".join(words) or "no key"


def _spell_item(item: Item) -> str:
    if item.value is None:
        return f"{item.key} deleted at {item.modified}"
    return f"{item.key} = {item.value} (version {item.version} of revision {item.modified})"
