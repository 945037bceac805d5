"""A simulated client that keeps leases alive, while long commands run and leases end in all ways.

A holder goes on renewing until it is told that its lease is over, so many renewals follow an end.
"""

from collections.abc import Callable
from functools import partial

from zraft.client.engine.pending import FinishedRequest
from zraft.client.engine.sessions import ClientSession
from zraft.machine.kv import commands as codec
from zraft.machine.objects import calls
from zraft.machine.objects.addressed import encode_addressed
from zraft.machine.objects.classes import newest_methods
from zraft.protocol.client import Consistency, Reply
from zraft.testing.sim.checks.responses import is_renewed
from zraft.testing.sim.clients.shell import ClientShell
from zraft.testing.sim.env.long_entries import Chores
lazy from zraft.testing.sim.checks.renewals import RenewalHistory
lazy from zraft.testing.sim.scene import Scene

HOLDERS = 4
TTL_MS = (150, 1_200)
CHOSEN_IDS = 1 << 40  # the holders' own ids begin here, past every index
DISTURB_US = 200_000  # mean time between two long commands, revocations or deletes

Then = Callable[[Reply | None], None]
"""Gets the reply to a request; None if the request has failed."""


class HolderClient(ClientShell):
    """Runs the holders, and one process that gets in their way."""

    def __init__(self, scene: Scene, history: RenewalHistory, number: int) -> None:
        super().__init__(scene, number, scene.draws("client of the holders"))
        self._history = history
        self._session = ClientSession()
        self._leases = [0] * HOLDERS  # the last one of each holder
        self._waiting: dict[int, Then] = {}
        call = calls.encode_call(Chores, newest_methods(Chores)["work"])
        self._work = encode_addressed(Chores.__name__, call)

    @property
    def outstanding(self) -> int:
        """Requests that have not ended."""
        return len(self._waiting)

    def start(self) -> None:
        """Start all processes."""
        for holder in range(HOLDERS):
            self._later(self._plan.think_us, partial(self._acquire, holder))
        self._later(DISTURB_US, self._disturb)

    def _later(self, mean_us: int, step: Callable[[], None]) -> None:
        self._scheduler.after(1 + self._draws.exponential(mean_us), self._take_step, step)

    def _take_step(self, step: Callable[[], None]) -> None:
        if not (self.quiet or self._puts_off(self._take_step, step)):
            self._scheduler.events += 1
            step()

    def _write(self, body: bytes, then: Then, *, session_share: float) -> None:
        has_session = self._draws.chance(session_share * self._plan.sessions)
        session = self._session if has_session else None
        request_id = self._request(body, Consistency.WRITE, session=session)
        self._waiting[request_id] = then
        self._pump()

    def _finish(self, finished: FinishedRequest) -> None:
        outcome = finished.outcome
        self._waiting.pop(finished.request_id)(outcome if isinstance(outcome, Reply) else None)

    # Holders

    def _acquire(self, holder: int) -> None:
        """Get a lease: with a new id, with the same id as before, or as that of a key."""
        ttl_ms = self._draws.between(*TTL_MS)
        lease_id = self._draws.pick((0, CHOSEN_IDS + holder))
        body = codec.encode_grant(ttl_ms, lease_id)
        if not lease_id and self._draws.chance(0.3):
            body = codec.encode_set(codec.Set(_key_of(holder), b"", ttl_ms=ttl_ms))

        def on_granted(reply: Reply | None) -> None:
            if reply is None:
                self._later(self._plan.think_us, partial(self._acquire, holder))
                return
            self._leases[holder] = lease_id or reply.index
            self._later(ttl_ms * 1000 // 4, partial(self._renew, holder, ttl_ms))

        self._write(body, on_granted, session_share=1.0)

    def _renew(self, holder: int, ttl_ms: int) -> None:
        lease_id = self._leases[holder]

        def on_result(reply: Reply | None) -> None:
            if reply is not None and not is_renewed(lease_id, reply.body):
                self._later(self._plan.think_us, partial(self._acquire, holder))
                return
            if reply is not None:
                self._history.on_renewed(lease_id, reply)
            self._later(ttl_ms * 1000 // 4, partial(self._renew, holder, ttl_ms))

        self._write(codec.encode_renew([lease_id]), on_result, session_share=0.05)

    # The others

    def _disturb(self) -> None:
        """Send a command, without waiting for the one before it."""
        holder = self._draws.below(HOLDERS)
        bodies = (
            (self._work, 3.0),
            (codec.encode_revoke(self._leases[holder] or CHOSEN_IDS), 1.0),
            (codec.encode_delete(_key_of(holder)), 0.5),
        )
        self._write(self._draws.weighted(bodies), lambda _: None, session_share=0.5)
        self._later(DISTURB_US, self._disturb)


def _key_of(holder: int) -> bytes:
    return b"holder/%d" % holder
