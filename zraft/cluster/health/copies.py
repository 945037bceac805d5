"""Whether a continuous copy that was being kept has stopped growing."""

from collections.abc import Iterable

from zraft.protocol.supervisor import NodeRow

GRACE_MS = 5 * 60_000  # an idle cluster gets a record each minute, and hosts hear of one as often
FORGOTTEN_MS = 26 * 3_600_000  # it may have been ended on purpose; `backup-old` takes over


def old_copy_ms(rows: Iterable[NodeRow]) -> int | None:
    """Return the copy's age if it is overdue. A host may have missed news, so the least counts."""
    copy = min((row.copy for row in rows if row.copy), key=lambda one: one.age_ms, default=None)
    if copy is not None and GRACE_MS + 2 * copy.every_ms < copy.age_ms <= FORGOTTEN_MS:
        return copy.age_ms
    return None
