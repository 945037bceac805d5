# Generated from zraft/client/aio/elections.py by scripts/unasync.py: edit that file.
"""`client.election`: one client leads, and everybody can know which one.

An election is a lock. Its holder is called the leader, and whoever waits for it is a candidate.
"""

from __future__ import annotations

from collections.abc import Iterator, Callable
from functools import partial
from typing import TypeVar

from zraft.client.sync.locks import Lock
from zraft.client.keepalive import OUTAGES, RETRY_S
from zraft.client.wait_queue import Place
from zraft.errors import LockLost

PROBE_TIMEOUT_S = 1.0

Result = TypeVar("Result")


class Election(Lock):
    """An election among clients of the cluster; not that of Raft, which is among its nodes.

        client.election("primary", owner="10.0.0.1:80").run(serve)

    `serve` gets this object, and runs while this client leads: `token`, `lost`, `check` and all
    promises are those of `Lock`. So is what only the token can protect: a leader that was
    paused does not know yet that there is another one. `with` works as well.
    """

    kind = "election"

    def run(self, work: Callable[[Election], Result]) -> Result:
        """Wait until this client leads, then run `work`; return what it returns, and resign.

        If the leadership is lost before that, it has to end: with asyncio it is cancelled, without
        it has to look at `lost`. Then this client is a candidate again, and `work` runs again when
        it is elected. This outlasts any outage, also one that makes a call of `work` fail. Other
        errors of `work` end the run, also the LockLost of another lock. An ExceptionGroup ends it
        if any of its errors would.

        Raises:
            LockBusy: others led for `timeout` seconds.
            Unavailable, OutcomeUnknown: `timeout` ended during an outage.
        """
        while True:
            self._enter(keep_waiting=True)
            unanswered = self._client.core.unanswered
            try:
                result = self._client.run_until(self.lost, partial(work, self))
                if not self._is_inherited():
                    self.check()
                return result
            except (LockLost, ExceptionGroup, *OUTAGES) as error:
                saw_outage = self._client.core.unanswered > unanswered
                if self._is_inherited() or not self._has_ended_term(error, saw_outage):
                    raise
            finally:
                self._exit()
            self._client.sleep(RETRY_S)  # the work may fail in the same way at once

    def _has_ended_term(self, error: Exception, saw_outage: bool) -> bool:
        """Return whether an error of the work stands for a lost leadership, or for an outage.

        The work may notice either before this object does, so ask the store. A short outage is
        over by then: only `saw_outage`, that a request of this client failed, tells its error from
        one of another cluster.
        """
        if not _consists_of(error, (LockLost, *OUTAGES)):
            return False
        is_outage = _consists_of(error, OUTAGES)
        if not self.left or (is_outage and saw_outage):
            return True
        try:
            _, line = self._line(PROBE_TIMEOUT_S)
        except OUTAGES:
            return is_outage
        if all(place.token != self.token for place in line):
            self.lost.set()
        return self.lost.is_set()

    def observe(self) -> Iterator[Place | None]:
        """Yield who leads, now and after each change; None while nobody does.

        A leader who resigns at once may be left out.
        """
        told: Place | None = None
        is_first = True
        for line in self._lines():
            leader = line[0] if line else None
            if is_first or leader != told:
                yield leader
            told, is_first = leader, False


def _consists_of(error: Exception, kinds: tuple[type[Exception], ...]) -> bool:
    """Return whether an error is of one of these kinds; for a group, whether all of its are."""
    if isinstance(error, ExceptionGroup):
        return all(_consists_of(one, kinds) for one in error.exceptions)
    return isinstance(error, kinds)
