"""Identifies each fault that a `zraft run` has injected, so that another run can repeat it.

A seed counts all calls, so leaving out one strike, and the retry that follows it, would move every
later one. So would the timing of a second process. A strike is therefore found again by its
*subject*: "the third holder of this lock" stays that, whatever happens to other keys.

`zraft run --exhaustive` lists the places at which a fault could strike. Its first run arms all its
faults, and lets none strike. Each fault lists what it counts meanwhile. A later run counts with the
same code, so it finds a place again by its strike.

A search counts more exactly than a seed does, whose counts must stay as they were released:

    events    Each one counts for its own key, also a deletion.
    holders   Each one counts once, at the reply from which it learns that it has the lock.
    writes    Each one counts for every lock that is held at that moment.
"""

import re
import zlib
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import msgspec

from zraft.faults.calls.counters import append

RUN_OWNER = "run"
"""The owner of the faults whose strikes are listed, and can be restricted."""

SUBJECTS = 4096  # each needs a file as its counter

_STRUCK = "calls.struck"
_ONLY = "calls.only"
_WORD = re.compile(rb"[0-9A-Za-z]+")
_ID = re.compile(rb"\d|^[a-f]{4,}$")
RECIPES = b"zraft/"
"""The prefix of the keys of zraft's locks, elections and queues."""

_PLACES = "calls.places"


class Injection(msgspec.Struct, frozen=True, omit_defaults=True):
    """One strike of a fault. `number` and `turn` are those of the seed, and decide its details."""

    kind: str
    number: int  # in its series
    series: str = ""
    turn: int = 0  # among the strikes of that series
    subject: int = 0
    nth: int = 0  # among what the series has counted of that subject


def without_ids(key: bytes) -> bytes:
    """Return a key without the words that look like ids."""
    return _WORD.sub(lambda word: b"" if _ID.search(word[0]) else word[0], key)


def subject_of(key: bytes, call: str = "") -> int:
    """Return a hash of a call and its key's directory, without the ids that differ in each run."""
    pattern = without_ids(key)
    return zlib.crc32(b"%s %s" % (call.encode(), pattern.rpartition(b"/")[0] or pattern)) % SUBJECTS


def note_injection(directory: Path, strike: Injection) -> None:
    """List a strike that has happened."""
    append(directory / _STRUCK, msgspec.json.encode(strike) + b"\n")


def read_injections(directory: Path) -> list[Injection]:
    """Return the strikes that have happened, in their order."""
    return read_lines(directory / _STRUCK, Injection) or []


def restrict(directory: Path, only: Iterable[Injection]) -> None:
    """Let the faults of the run strike only there."""
    (directory / _ONLY).write_bytes(msgspec.json.Encoder().encode_lines(only))


def read_restriction(directory: Path) -> list[Injection] | None:
    """Return the only strikes of the run; None if its seed chooses them."""
    return read_lines(directory / _ONLY, Injection)


def read_lines[T](path: Path, kind: type[T]) -> list[T] | None:
    """Return the whole lines of a file that others append to; None if it cannot be read."""
    with suppress(OSError, msgspec.MsgspecError):
        whole_lines, _, _ = path.read_bytes().rpartition(b"\n")
        return msgspec.json.Decoder(kind).decode_lines(whole_lines)
    return None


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
