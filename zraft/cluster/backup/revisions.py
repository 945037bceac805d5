"""The revision at which a restored store begins.

Revisions are fencing tokens, so it must exceed those of the lost cluster, which went on after the
backup, and those of earlier restores of the same file. It should also stay below 10^14, because
Lua's JSON keeps 14 digits. So it is the sum of two parts:

    the new log index   one `LEAP` for each restore that the state has been through
    the wall clock      in ticks since 2026, which pass faster than any cluster writes

The backup's own revision is only a lower bound, so restores in a row do not add up their clocks.
"""

from typing import NamedTuple

from zraft.config import BUILT_IN_MACHINE
from zraft.machine.kv.history import JUST_RESTORED
from zraft.machine.kv.snapshot import SnapshotDecoder
from zraft.machine.levels import LEAP, REVISION_NS, WITH_SMALL_LEAP, leap
from zraft.machine.sections import MACHINE, level_in
from zraft.storage.backups import Backup, read_sections

EPOCH_NS = 1_767_225_600 * 10**9  # 2026-01-01, UTC
EXACT_IN_LUA = 10**14
MARGIN = LEAP // 10  # more revisions than a lost cluster has issued after its backup


class SavedStore(NamedTuple):
    """Where the built-in store stands in a backup."""

    log_index: int
    revision: int
    level: int


class FirstRevision(NamedTuple):
    """The first revision of a restored store."""

    revision: int
    """0: the first leader chooses it, as below level 7."""
    is_ahead: bool = False
    """Whether it is ahead of the clock. Then a later restore may begin lower."""


def saved_store(backup: Backup) -> SavedStore | None:
    """Read the beginning of a verified backup. None: it has another state machine."""
    if backup.origin.machine != BUILT_IN_MACHINE:
        return None
    sections = read_sections(backup)
    level = level_in(next(sections)[1])
    header = SnapshotDecoder(chunk for name, chunk in sections if name == MACHINE).header
    return SavedStore(backup.meta.index, header.revision, level.number)


def choose_first_revision(
    saved: SavedStore, wall_ns: int, *, above: int = 0, small_leap: bool = False
) -> FirstRevision:
    """Return a revision beyond `above`, and far beyond the saved one, whatever the clock says."""
    if saved.level < WITH_SMALL_LEAP and not small_leap:  # an older version may have restored it
        if not above:
            return FirstRevision(0)
        above = max(above, leap(saved.revision) + wall_ns // REVISION_NS)
    by_clock = leap(saved.log_index) + (wall_ns - EPOCH_NS) // REVISION_NS
    least = max(saved.revision + MARGIN, above + 1)
    if by_clock >= least:
        return FirstRevision(_clear_of_leaps(by_clock))
    if least >= EXACT_IN_LUA and by_clock > 0:  # no digit is left to save
        # Rounded, so that the clock also separates the restores of two backups of one cluster.
        return FirstRevision(_clear_of_leaps(leap(least) + by_clock))
    # Whole leaps are added, so that the clock still separates two restores of one file.
    return FirstRevision(_clear_of_leaps(least + (by_clock - least) % LEAP), is_ahead=True)


def _clear_of_leaps(revision: int) -> int:
    """Avoid the revisions at which a leader would advance the store (`KV.awaits_advance`)."""
    return max(revision, (revision + JUST_RESTORED) // LEAP * LEAP + JUST_RESTORED)


def revision_note(first: FirstRevision) -> str:
    """Return where revisions continue, and when that is not enough for fencing tokens."""
    start = f"at {first.revision}" if first.revision else "far above those of the backup"
    return (
        f"Revisions and lock tokens continue {start}. A backup cannot know of later restores. If"
        " there was one, clients may have seen higher tokens: then restore again with"
        " --revision-above N, where N is the highest."
    )


def revision_warnings(first: FirstRevision | None) -> list[str]:
    """Return what an operator should know about the revisions of a restored store."""

    if first is None:
        return []
    revision, rounded = first.revision, "which clients in Lua, such as APISIX, round"
    warnings = {
        f"this backup is from before 0.7.0, so revisions get 15 digits, {rounded}; unless it was"
        " restored that way before, --small-leap avoids that": not revision,
        f"revision {revision} has more than 14 digits, {rounded}": revision >= EXACT_IN_LUA,
        f"revision {revision} is ahead of this host's clock, so another restore of this file may"
        " lie above or below it; --revision-above N puts them in order": first.is_ahead,
    }
    return [text for text, applies in warnings.items() if applies]
