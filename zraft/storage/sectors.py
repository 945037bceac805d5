"""Sectors of a batch that a reader could misjudge after a crash, and how format 2 avoids them.

A value may fill a sector with anything. If that is (nearly) all zeros, it looks like a sector that
was lost. If it starts with a magic, it may look like a later batch. Format 1 counts the first kind,
which leaves some cases undecidable. Format 2 *escapes* both kinds: it moves the sector's first four
bytes to the end of the body, and puts `ESCAPE` in their place. Other sectors stay as they are.
"""

SECTOR_BYTES = 512
MAGIC_PREFIX = b"zWA"  # of every magic, and of ESCAPE
ESCAPE = MAGIC_PREFIX + b"!"
ZERO_SECTOR = bytes(SECTOR_BYTES)
_MOVED = len(ESCAPE)
_BLANK_HINTS = (0, 0), (1, 0)  # position and value: a blank piece has at least one of them
_ESCAPE_HINTS = *_BLANK_HINTS, (1, MAGIC_PREFIX[1])


def is_blank(piece: bytes | bytearray) -> bool:
    """Whether at most one byte is not zero."""
    return piece == ZERO_SECTOR[: len(piece)] or piece.count(0) >= len(piece) - 1


def count_blank(batch: bytes | bytearray) -> int:
    """Count the blank sectors of a whole batch, without the first and the last."""
    starts = _suspects(batch, len(batch) - SECTOR_BYTES, _BLANK_HINTS)
    return sum(is_blank(batch[at : at + SECTOR_BYTES]) for at in starts)


def escape(batch: bytearray) -> bool:
    """Escape the sectors of a header and its body, in place; return whether any needed it."""
    size_bytes = len(batch)
    whole_bytes = size_bytes - size_bytes % SECTOR_BYTES
    if whole_bytes > SECTOR_BYTES:
        for at in sorted(_suspects(batch, whole_bytes, _ESCAPE_HINTS)):
            _maybe_escape(batch, at)
    at = max(whole_bytes, SECTOR_BYTES)
    while at + _MOVED <= len(batch):  # the moved bytes fill sectors too
        _maybe_escape(batch, at)
        at += SECTOR_BYTES
    return len(batch) > size_bytes


def unescape(batch: bytearray) -> None:
    """Undo `escape`, in place."""
    starts = range(SECTOR_BYTES, len(batch), SECTOR_BYTES)
    for at in [at for at in reversed(starts) if batch.startswith(ESCAPE, at)]:
        batch[at : at + _MOVED] = batch[-_MOVED:]
        del batch[-_MOVED:]


def _maybe_escape(batch: bytearray, at: int) -> None:
    piece = batch[at : at + SECTOR_BYTES]  # a shorter one is the last, and will get the end byte
    if piece.startswith(MAGIC_PREFIX) or (len(piece) == SECTOR_BYTES and is_blank(piece)):
        batch += piece[:_MOVED]
        batch[at : at + _MOVED] = ESCAPE


def _suspects(batch: bytes | bytearray, end: int, hints: tuple[tuple[int, int], ...]) -> set[int]:
    """Return the starts of the sectors after the first and before `end` that match a hint.

    This samples single bytes, so that an ordinary body costs almost nothing.
    """
    starts: set[int] = set()
    for position, value in hints:
        sample = batch[SECTOR_BYTES + position : end : SECTOR_BYTES]
        piece = 0
        while piece := sample.find(value, piece) + 1:
            starts.add(piece * SECTOR_BYTES)
    return starts
