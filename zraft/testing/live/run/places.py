"""Which places `zraft run --exhaustive` tries, in which order, and what they are called."""

from collections import Counter
from collections.abc import Iterable

from zraft.faults.calls.injections import RECIPES, InjectionPoint, without_ids
from zraft.faults.calls.kinds import WATCH_FAULTS, key_text
from zraft.faults.calls.store import lock_prefixes
from zraft.testing.live.run.findings import subject_of_key

KINDS = ("lose-request", "lose-reply", "expire", "cut-watch", "compact-watch")


def is_under(place: InjectionPoint, prefix: bytes) -> bool:
    """Return whether a place names a key with this prefix. A lock counts by its name."""
    # Without its last slash, the prefix of a lock also matches the locks with longer names.
    locks = [
        start.removesuffix(b"/") for start in lock_prefixes(prefix) if start.startswith(RECIPES)
    ]
    prefixes = (prefix, *locks)
    return not prefix or any(key.startswith(prefixes) for key in (*place.keys, place.holder))


def firsts_first(places: Iterable[InjectionPoint]) -> list[InjectionPoint]:
    """Put the first call of each kind on each key before all second ones, and so on.

    Keys that differ only in their ids count as one. Among the firsts, each directory has its turn
    before another key of the same directory.
    """
    seen: Counter[object] = Counter()

    def rank(place: InjectionPoint) -> tuple[int, int]:
        strike = place.strike
        directory = strike.kind, strike.series, strike.subject
        key = directory, place.call, place.method, *map(without_ids, place.keys[:1])
        seen.update([key, directory])
        return seen[key], seen[directory]

    return sorted(places, key=rank)


def describe(place: InjectionPoint, *, values: bool) -> str:
    """Return `lose-reply at put on "balance"`. Without `values`, no key is named."""
    kind = place.strike.kind
    call = (
        "an event" if kind in WATCH_FAULTS else f"{place.method}()" if place.method else place.call
    )
    if values and place.keys:
        call += f" on {subject_of_key(key_text(place.keys[0]), place.lease)}"
    if not place.holder:
        return f"{kind} at {call}"
    lock = subject_of_key(key_text(place.holder), place.lease) if values else "a lock"
    if place.strike.series == "holders":
        return f"{kind} at a holder of {lock}"
    return f"{kind} at {call}, under {lock}"
