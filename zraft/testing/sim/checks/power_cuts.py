"""Follows which votes and verified digests a power cut may have taken from a member.

That is the only way in which a result may change (docs/build/deploying-code.md). This goes by
what the simulator has done itself, and never asks a node what it has recorded.
"""

from collections import defaultdict
from dataclasses import dataclass

from zraft.core.model import MemberId

SYNC_US = 6_000_000
"""A power cut may lose the records of this long: five seconds on a slow clock, and a heartbeat."""


@dataclass(slots=True)
class _Member:
    applied_index: int = 0  # how far it may ever have voted
    settled_index: int = 0
    synced_index: int = 0  # how far it remembers results even after a power cut
    next_sync: tuple[int, int] = 0, 0  # when `synced_index` rises, and to what


class PowerCuts:
    """The entries whose records were not certain to be synced when their host lost power."""

    def __init__(self) -> None:
        self._members: dict[MemberId, _Member] = defaultdict(_Member)
        self._lost: list[tuple[_Member, range]] = []

    def on_iteration(
        self, me: MemberId, applied_index: int, settled_index: int, now_us: int
    ) -> None:
        """Note how far a member has got."""
        member = self._members[me]
        member.applied_index = max(member.applied_index, applied_index)
        member.settled_index = max(member.settled_index, settled_index)
        if now_us >= member.next_sync[0]:
            member.synced_index = member.next_sync[1]
            member.next_sync = now_us + SYNC_US, member.settled_index

    def on_cut(self, me: MemberId) -> None:
        """Note that a member has lost power."""
        member = self._members[me]
        self._lost.append((member, range(member.synced_index + 1, member.applied_index + 1)))
        member.settled_index, member.next_sync = member.synced_index, (0, member.synced_index)

    def may_have_lost(self, index: int) -> bool:
        """Return whether a member may have lost its record of a result, and has no new one."""
        return any(index in lost and index > member.settled_index for member, lost in self._lost)
