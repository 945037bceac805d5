"""The places at which a fault could strike, as `zraft run --exhaustive` lists them.

The first run of a search arms all its faults, and lets none strike. Each fault lists what it counts
meanwhile. A later run counts with the same code, so it finds a place again by its strike.

A search counts more exactly than a seed does, whose counts must stay as they were released:

    events    Each one counts for its own key, also a deletion.
    holders   Each one counts once, at the reply from which it learns that it has the lock.
    writes    Each one counts for every lock that is held at that moment.
"""

from pathlib import Path

import msgspec

from zraft.faults.calls.counters import append
from zraft.faults.calls.injections import Injection, read_lines

RECIPES = b"zraft/"
"""The prefix of the keys of zraft's locks, elections and queues."""

_PLACES = "calls.places"


class InjectionPoint(msgspec.Struct, frozen=True):
    """A call or an event, and the strike that would hit it."""

    strike: Injection
    call: str
    keys: list[bytes]  # first the one that it is about
    method: str = ""
    holder: bytes = b""  # for `expire`: the key whose lease would end
    lease: int = 0  # of that key, or else of the call


def count_places(directory: Path) -> None:
    """Let the faults of the run count as a search does, and list their places."""
    (directory / _PLACES).touch(0o600)


def counts_places(directory: Path) -> bool:
    """Return whether the run belongs to a search, or replays a run of one."""
    return (directory / _PLACES).exists()


def note_place(directory: Path, place: InjectionPoint) -> None:
    """List a place that the program has passed."""
    append(directory / _PLACES, msgspec.json.encode(place) + b"\n")


def read_places(directory: Path) -> list[InjectionPoint]:
    """Return the places that the program has passed, in their order."""
    return read_lines(directory / _PLACES, InjectionPoint) or []
