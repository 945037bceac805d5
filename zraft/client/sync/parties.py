# Generated from zraft/client/aio/parties.py by scripts/unasync.py: edit that file.
"""`client.party`: group membership."""

from collections.abc import Iterator

from zraft.client.sync.prefixes import Wait
from zraft.client.sync.stopping import stoppable
from zraft.client.sync.waiter import WaitQueueEntry
from zraft.client.recipes.wait_queue import Participant


class Party(WaitQueueEntry):
    """A group of clients. A client is a member during its `with` block; any client can list them.

        with client.party("workers", "10.0.0.1:80") as party:
            print(party.members())

    A member that is killed, paused or cut off stays on the list for `ttl` seconds, and at most a
    second and an election longer. Then its `lost` is set, and it has to join again. Clock jumps
    have no effect. So the list does not prove that a member works, nor that a former one has
    stopped: only a transaction that checks its token does, as with `Lock`.
    """

    kind = "party"

    def members(self) -> list[str]:
        """Return the `owner` of each member, in the order in which the members joined.

            client.party("workers").members()  # []

        Raises:
            Unavailable, Busy: the cluster did not answer in time.
        """
        _, waiters = self._read_waiters()
        return [waiter.owner for waiter in waiters]

    def __iter__(self) -> Iterator[str]:
        for member in self.members():
            yield member

    @stoppable
    def observe(self) -> Iterator[list[str]]:
        """Yield the members, now and after each change. Changes in quick succession come as one.

            for members in client.party("workers").observe():
                print(members)
                break

        Raises:
            Unavailable, Busy: an outage, unless the party has `keep_waiting`.
        """
        for waiters in self._observe_waiters():
            yield [waiter.owner for waiter in waiters]

    def _blocked_by(
        self,
        waiters: list[Participant],
        position: int,
        wait: Wait,
    ) -> bytes | None:
        return None

    def _finish(self) -> None:
        """Do nothing: a member whose lease is lost has already left."""
