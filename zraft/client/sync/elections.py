# Generated from zraft/client/aio/elections.py by scripts/unasync.py: edit that file.
"""`client.election`: leader election among clients.

An election is a lock. Its holder is the leader, and its waiters are the candidates.
"""

from collections.abc import Iterator, Callable
from functools import partial

from zraft.client.sync.jobs import LeaderJob
from zraft.client.sync.locks import Lock
from zraft.client.sync.stopping import stoppable
from zraft.client.recipes.keepalive import OUTAGES, RETRY_S
from zraft.client.recipes.wait_queue import Participant
from zraft.errors import ControlError, LockLost

PROBE_TIMEOUT_S = 1.0


class Election(Lock):
    """A leader election among clients, independent of Raft's election among the nodes.

        client.election("primary", owner="10.0.0.1:80").run(serve)

    `serve` receives this object, and runs while this client is the leader. `token`, `lost`, `check`
    and all guarantees are those of `Lock`. So is the need for a fencing token: a leader that
    was paused does not know yet that it has been replaced. `with` works as well.
    """

    kind = "election"
    _job: LeaderJob | None = None

    def run[Result](self, work: Callable[[Election], Result]) -> Result:
        """Wait until this client leads, then run `work`; return what it returns, and resign.

            def migrate(leader):
                client.kv.put("schema", "2")

            client.election("migration").run(migrate)

        If the leadership is lost first, `work` must stop: the asyncio client cancels it, and with
        the blocking client it must check `lost`. This client then becomes a candidate again, and
        `work` runs again when it is elected. The run survives any outage, even one that makes a
        request of `work` fail. Other errors of `work` end the run, including the LockLost of
        another lock. An ExceptionGroup ends it if any of its errors would.

        Args:
            work: a function that takes this election, for its `token`, `lost` and `check`.

        Raises:
            LockBusy: this client was not elected within `timeout` seconds.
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
            self._client.sleep(RETRY_S)  # the work may fail again immediately

    def in_background(self, work: Callable[[Election], object]) -> LeaderJob:
        """Run `work` whenever this client leads, in a thread or task; return at once.

            def serve(leader):
                leader.lost.wait()  # do the leader's work until this is set

            job = client.election("primary").in_background(serve)
            job.stop()

        `work` must stop when the leadership is lost, as in `run`. The job ends only with its `stop`
        or with the client. Whatever else happens is logged to the logger "zraft", and the client is
        a candidate again: after an outage, a lost leadership, or work that raises or returns. The
        election's `timeout` does not apply.

        Args:
            work: a function that takes this election, for its `token`, `lost` and `check`.

        Returns:
            The job, with `stop` and `is_leading`. As a context manager, it stops with its block.

        Raises:
            TypeError: `work` is not callable.
            ControlError: this object has a running job already.
        """
        if not callable(work):
            raise TypeError(f"the work is a function of the election, not {type(work).__name__}")
        if self._job is not None and self._job.is_running:
            raise ControlError(
                f"{self._title} has a job already, with this object",
                try_=f"client.election({self.name!r}).in_background(…)",
            )
        self._job = LeaderJob(self, work)
        return self._job

    def _has_ended_term(self, error: Exception, saw_outage: bool) -> bool:
        """Return whether an error of the work was caused by a lost leadership or an outage.

        The work may notice either before this object does, so ask the store. A short outage is over
        by then: only `saw_outage` (a request of this client failed) distinguishes its error from
        one of another cluster.
        """
        if not _consists_of(error, (LockLost, *OUTAGES)):
            return False
        is_outage = _consists_of(error, OUTAGES)
        if not self.left or (is_outage and saw_outage):
            return True
        try:
            _, waiters = self._read_waiters(PROBE_TIMEOUT_S)
        except OUTAGES:
            return is_outage
        if all(waiter.token != self.token for waiter in waiters):
            self.lost.set()
        return self.lost.is_set()

    @stoppable
    def observe(self) -> Iterator[Participant | None]:
        """Yield the leader, now and after each change; None while there is none.

            for leader in client.election("primary").observe():
                print(leader.owner if leader else "no leader")
                break

        Observing does not make this client a candidate. A leader that resigns immediately may be
        skipped.

        Raises:
            Unavailable, Busy: an outage, unless the election has `keep_waiting`.
        """
        previous: Participant | None = None
        is_first = True
        for waiters in self._observe_waiters():
            leader = waiters[0] if waiters else None
            if is_first or leader != previous:
                yield leader
            previous, is_first = leader, False


def _consists_of(error: Exception, kinds: tuple[type[Exception], ...]) -> bool:
    """Return whether an error is of one of these kinds; for a group, whether all its errors are."""
    if isinstance(error, ExceptionGroup):
        return all(_consists_of(one, kinds) for one in error.exceptions)
    return isinstance(error, kinds)
