"""What a leader knows of the versions that its members run.

In each AppendEntriesResponse, a follower announces the highest level that it can run, and the
version or the fingerprint of its classes (`Settings.level` and `Settings.class_version`).
"""

from collections.abc import Callable
from operator import attrgetter
from typing import NamedTuple

from zraft.core.messages import AppendEntriesResponse
from zraft.core.model import MemberId
from zraft.core.progress import Progress
from zraft.core.state import RaftState

LEVEL, CLASS_VERSION = attrgetter("level"), attrgetter("class_version")


class _Announcement(NamedTuple):
    """A member's last response. It counts as long as the leader keeps this `progress` for it.

    A new term, or a removal, ends that: the member may return with an older version.
    """

    progress: Progress
    answer: AppendEntriesResponse


class Announcements:
    """The newest announcement of each member. Only a leader hears them all, and may ask."""

    def __init__(self, st: RaftState) -> None:
        self._st = st
        self._by_member: dict[MemberId, _Announcement] = {}

    def on_answer(self, answer: AppendEntriesResponse) -> None:
        """Record what a follower can run."""
        leadership = self._st.leadership
        progress = None if leadership is None else leadership.progress.get(answer.src)
        if progress is not None and answer.term == self._st.term:
            self._by_member[answer.src] = _Announcement(progress, answer)

    def lowest(
        self, of: Callable[[object], int], now_ms: int, *, unknown: int, silent: int = 0
    ) -> int:
        """Return the highest level or version that all members can run.

        An unresponsive member counts as `silent`: 0, because it may return with an older version.
        `unknown` is the value for members that have not responded to this leader yet.
        """
        st = self._st
        assert st.leadership is not None, "only a leader hears from all members"
        lowest = of(st.settings)
        for peer, progress in st.leadership.progress.items():
            is_silent = now_ms - progress.last_contact_ms >= st.election_max_ms
            last = self._by_member.get(peer)
            announced = of(last.answer) if last and last.progress is progress else unknown
            lowest = min(lowest, silent if is_silent else announced)
        return lowest

    def share_classes(self, now_ms: int, *, unknown: bool, silent: bool = False) -> bool:
        """Return whether all members have this leader's classes. See `lowest` for the options."""
        own = self._st.settings.class_version

        def is_own(announcement: object) -> bool:
            return bool(CLASS_VERSION(announcement) == own)

        return bool(self.lowest(is_own, now_ms, unknown=unknown, silent=silent))
