# Generated from zraft/client/aio/parties.py by scripts/unasync.py: edit that file.
"""`client.party`: who is there?"""

from __future__ import annotations

from collections.abc import Iterator

from zraft.client.sync.prefixes import Wait
from zraft.client.sync.waiter import InLine
from zraft.client.wait_queue import Place


class Party(InLine):
    """A group of clients. You are a member for the length of the block; anybody can list them.

        with client.party("workers", "10.0.0.1:80") as party:
            print(party.members())

    A member that is killed, paused or cut off stays on the list for `ttl` seconds, and at most a
    second and an election longer. Then its `lost` is set, and it has to join again. A clock that
    jumps changes nothing. So the list does not prove that a member works, nor that a former one has
    stopped: only a transaction that checks its token does, as with `Lock`.
    """

    kind = "party"

    def members(self) -> list[str]:
        """Return the members, in the order in which they joined."""
        _, line = self._line()
        return [place.owner for place in line]

    def __iter__(self) -> Iterator[str]:
        for member in self.members():
            yield member

    def observe(self) -> Iterator[list[str]]:
        """Yield the members, now and after each change. Changes in quick succession come as one."""
        for line in self._lines():
            yield [place.owner for place in line]

    def _blocked_by(self, line: list[Place], position: int, wait: Wait) -> bytes | None:
        return None

    def _finish(self) -> None:
        """Do nothing: a member that has lost its place has left already."""
