"""The sections of a replica's snapshot, in their order.

checkpoint  only in a snapshot that lacks the files of durable machines
sessions    a header with the running digest and the level, then the client sessions
access      the authorized keys, from level 3 on
users       the users and roles, if there ever were any
hold        a deploy's hold, and what is remembered of it afterwards
objects     the classes beside the store, if there are any
machine     the machine's own chunks
moved       only if the state comes from another cluster, and no entry has been applied since.
            "moved-to" replaces it if the store is to begin at a given revision
"""

from collections.abc import Iterable, Iterator
from itertools import repeat

from zraft.core.model import SnapshotMeta
from zraft.errors import DecodeError, VersionError
from zraft.machine.hashing import MASK, MULTIPLIER
from zraft.machine.holds import Hold, freeze_hold
from zraft.machine.levels import FIRST, WITH_HOLDS, Level, decode_level, encode_level, leap
from zraft.protocol.entries import naturals, pack, unpack

FORMAT = 2  # of the section "sessions"; 1, without a level, is what level 1 has
SESSIONS = "sessions"
ACCESS = "access"
USERS = "users"
HOLD = "hold"
OBJECTS = "objects"
MACHINE = "machine"
MOVED = "moved"
CHECKPOINT = "checkpoint"
MOVED_TO = "moved-to"
_SECTIONS = {CHECKPOINT, SESSIONS, ACCESS, USERS, HOLD, OBJECTS, MACHINE, MOVED, MOVED_TO}

Section = tuple[str, bytes]
"""One chunk of a snapshot, and the section that it belongs to."""

MARK: Section = MOVED, b"1"
"""The last section of a state that bootstraps a new cluster."""


def moved_to(revision: int) -> Section:
    """Return what replaces `MARK` if the built-in store is to begin at a given revision."""
    return MOVED_TO, revision.to_bytes(8)


def in_new_cluster(meta: SnapshotMeta) -> SnapshotMeta:
    """Return a snapshot's metadata for a new cluster, at an index past all those of the lost one.

    Session and lease ids are indexes, and a user's machine may derive tokens from them.
    """
    index = leap(meta.index)
    digest = meta.digest + (index - meta.index) * MULTIPLIER**3  # its weight in `Replica.digest`
    return meta._replace(index=index, digest=digest & MASK)


def held_for_restore(
    sections: Iterable[Section], start: SnapshotMeta, *, runs_users_code: bool
) -> Iterator[Section]:
    """Yield a backup's sections, with a new hold if the state has classes or a user's machine.

    The class may have changed since the backup. The first leader records its shape, and releases.
    """
    hold = Hold(start.index, start.log_time_ms, start.log_time_ms, old_builds=())
    level, is_due = None, True
    for name, chunk in sections:
        if level is None and name == SESSIONS:
            level = level_in(chunk)
        if is_due and (name == OBJECTS or (name == MACHINE and runs_users_code)):
            is_due = False
            if level is not None and level.number >= WITH_HOLDS:
                yield from zip(repeat(HOLD), freeze_hold(hold))
        if name != HOLD:
            yield name, chunk


class SectionReader:
    """The chunks of a snapshot, to be read section by section."""

    def __init__(self, sections: Iterable[Section]) -> None:
        self._rest = iter(sections)
        self._next = next(self._rest, None)

    def of(self, section: str) -> Iterator[bytes]:
        """Yield the chunks of a section until another begins; DecodeError for an unknown one."""
        while self._next is not None:
            name, chunk = self._next
            if name not in _SECTIONS:
                raise DecodeError(f'a snapshot has a section "{name}", which is not known here')
            if name != section:
                return
            self._next = next(self._rest, None)
            yield chunk


def level_in(head: bytes) -> Level:
    """Return the level in force in a snapshot, from its first chunk; DecodeError, VersionError."""
    return decode_head(head)[1]


def encode_head(running: int, level: Level) -> bytes:
    """Return the header of the sections: equal bytes for equal states, whatever version runs."""
    if level == FIRST:
        return pack([1, running])
    return pack([FORMAT, running, encode_level(level.number)])


def decode_head(chunk: bytes) -> tuple[int, Level]:
    """Return the running digest and the level; DecodeError, VersionError."""
    fields = unpack(chunk)
    if type(fields) is not list or len(fields) < 2:
        raise DecodeError("a snapshot's sessions have no header")
    version, running = naturals(fields[:2], "a snapshot's sessions")
    if version > FORMAT:
        raise VersionError(
            f"a snapshot whose sessions have format {version}",
            why=f"this zraft reads formats up to {FORMAT}",
        )
    if version == 1:
        return running, FIRST
    if len(fields) < 3 or type(fields[2]) is not bytes:
        raise DecodeError("a snapshot's sessions do not say their level")
    return running, decode_level(fields[2])
