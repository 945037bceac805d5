"""A simulated client that checks progress, since linearizability accepts every unknown outcome.

    requests   once the faults have ended, each repeatable request succeeds within `limit_us`
    watchers   likewise, a subscription delivers the next change
    lockers    likewise, each of two processes gets its turn at a lock
    leases     a lease is kept if an answer to its renewal arrives before the holder's count ends

Stale reads and calls with short timeouts share its core, and must not hold up the others.
"""

from collections.abc import Generator
from dataclasses import dataclass, field
from typing import Any

from zraft.client.engine.core import ClientCore
from zraft.client.engine.home import HomeCore
from zraft.client.engine.nodes import MAX_REPLACE_MS, WATCH_MS, Member
from zraft.client.engine.pending import FinishedRequest
from zraft.client.engine.sessions import ClientSession
from zraft.client.recipes import wait_queue
from zraft.client.values.watches import WatchPosition
from zraft.core.model import MemberId
from zraft.errors import ZraftError
from zraft.machine.kv import commands, results
from zraft.machine.kv.commands import encode_get, encode_grant, encode_put, encode_renew
from zraft.machine.kv.results import decode_lease_result
from zraft.node.server.writes.forwards import MAX_SILENCE_MS
from zraft.protocol.client import Code, Consistency, Reply, Request
from zraft.testing.sim.checks.responses import is_renewed
from zraft.testing.sim.clients.shell import ClientShell
from zraft.testing.sim.env.network import CLUSTER
from zraft.testing.sim.trace import Violation
lazy from zraft.testing.sim.scene import Scene

GET, PUT = encode_get(b"progress"), encode_put(b"progress", b"")
KINDS = ("read", "idempotent write", "write in a session")
WATCH, LOCK = "watch", "turn at a lock"
REQUESTS_OF = {WATCH: 2, LOCK: 12}
"""How many requests in a row a success may need: a write and its event, or three turns."""
LONG_MS = 3_600_000  # a timeout that outlasts the run
SHORT_MS = (100, 900)
TTL_MS = (3_000, 12_000)
ATTEMPT_US = 10_000_000  # the client's longest wait for an attempt, and some backoff

Process = Generator[int | None, Any]
"""Yields the id of its request and gets the outcome, or yields None to pause."""


def limit_us(kind: str, commit_us: int, broken: int, *, dead_connections: bool = False) -> int:
    """Return how long a success may take, while `broken` nodes stay down, paused or cut off.

    One attempt may be lost already, and one more at each such node. Then a session is opened and a
    write made, each perhaps through a follower. A dead connection is replaced first, and then
    another one behind it, each of which costs an attempt.
    """
    lost_us = (1 + broken) * ATTEMPT_US
    if dead_connections:
        lost_us += 1000 * (MAX_REPLACE_MS + MAX_SILENCE_MS) + 2 * ATTEMPT_US
    return REQUESTS_OF.get(kind, 1) * 4 * commit_us + (2 if kind in REQUESTS_OF else 1) * lost_us


@dataclass(slots=True)
class _Renewal:
    """What the network has seen of one renewal."""

    body: bytes
    ends_ms: int  # the holder's count
    attempts: dict[int, MemberId] = field(default_factory=dict)  # where each one went
    is_answered: bool = False


class ProgressClient(ClientShell):
    """Keeps a request of each kind going, and holds leases. With a `home`, it is a gateway's."""

    def __init__(self, scene: Scene, number: int, home: MemberId | None) -> None:
        self.home = home
        super().__init__(scene, number, scene.draws(f"client {number}"))
        self.succeeded = dict.fromkeys((*KINDS, WATCH, LOCK), 0)
        self._waiting: dict[int, Process] = {}
        self._renewal = _Renewal(b"", 0)

    def _make_core(self, known: list[Member]) -> ClientCore:
        if self.home is None:
            return super()._make_core(known)
        home_first = sorted(known, key=lambda member: member.key != self.home)
        return HomeCore(home_first, rng=self._draws, cluster=CLUSTER)

    @property
    def outstanding(self) -> int:
        """Requests that have not ended."""
        return len(self._waiting)

    def start(self) -> None:
        """Start all processes."""
        levels = Consistency.STALE, Consistency.LINEARIZABLE
        others = [self._disturb(level) for level in levels if self._draws.chance(0.7)]
        others += self._watch(), self._compete(counts=True), self._compete(counts=False)
        for process in (*map(self._repeat, KINDS), self._hold_leases(), *others):
            self._resume(process, None)

    def _finish(self, finished: FinishedRequest) -> None:
        process = self._waiting.pop(finished.request_id)
        self._scheduler.after(1, self._resume, process, finished.outcome)

    def _resume(self, process: Process, outcome: Reply | ZraftError | None) -> None:
        self._scheduler.events += 1
        if (request_id := process.send(outcome)) is None:
            pause_us = 1 + self._draws.below(self._plan.think_us)
            self._scheduler.after(pause_us, self._resume, process, None)
        else:
            self._waiting[request_id] = process
            self._pump()

    def _on_sent(self, key: MemberId, requests: list[Request]) -> None:
        super()._on_sent(key, requests)
        renewal = self._renewal
        renewal.attempts |= {sent.request_id: key for sent in requests if sent.body == renewal.body}

    def _disconnect(self, key: MemberId) -> None:
        # A real reply is lost with its connection, but a simulated one may use the next.
        renewal = self._renewal
        renewal.attempts = {sent: node for sent, node in renewal.attempts.items() if node != key}
        super()._disconnect(key)

    def _on_received(self, key: MemberId, replies: list[Reply]) -> None:
        super()._on_received(key, replies)
        renewal = self._renewal
        for reply in replies if self._now_ms() < renewal.ends_ms else ():
            if reply.code == Code.OK and reply.request_id in renewal.attempts:
                renewal.is_answered = True
                if reply.request_id != max(renewal.attempts):
                    self._reach("earlier_attempt_answered")

    # The processes

    def _repeat(self, kind: str) -> Process:
        session = ClientSession()
        while True:
            yield from (None, None)  # so that the short calls are more frequent
            if kind == "read":
                outcome = yield self._submit(GET, Consistency.LINEARIZABLE)
            elif kind == "idempotent write":
                outcome = yield self._submit(PUT, idempotent=True)
            else:
                session = self._draws.pick((session, ClientSession()))
                outcome = yield self._submit(PUT, session=session)
            if not isinstance(outcome, Reply):
                raise Violation(f"no progress: the {kind} ends before its timeout: {outcome.what}")
            self.succeeded[kind] += 1

    def _watch(self) -> Process:
        """Follow the key that the other processes write, with long subscriptions."""
        while True:
            yield None
            written = yield self._submit(PUT, idempotent=True)
            if not isinstance(written, Reply):
                continue
            position = WatchPosition(b"progress", results.decode_put_result(written.body).revision)
            subscription = self._core.subscribe(
                position.question(), wait_ms=LONG_MS, timeout_ms=LONG_MS, now_ms=self._now_ms()
            )
            self._pump()
            while not subscription.has_ended:
                yield None
                while subscription.news:
                    if isinstance(part := subscription.news.popleft().outcome, Reply):
                        changes = position.take(results.decode_changes_result(part.body))
                        self.succeeded[WATCH] += len(changes.events)

    def _compete(self, *, counts: bool) -> Process:
        """Take turns at this client's lock. Its leases outlast the run, so no expiry helps."""
        prefix = wait_queue.recipe_prefix("lock", f"progress{self._number}")
        waiters = commands.encode_range(commands.Range(prefix, commands.prefix_end(prefix)))
        session = ClientSession()
        while True:
            yield None
            granted = yield self._submit(encode_grant(LONG_MS), session=session)
            if not isinstance(granted, Reply):
                continue
            lease = decode_lease_result(granted.body).lease
            key = b"%s%016x" % (prefix, lease)
            yield self._submit(commands.encode_set(commands.Set(key, b"", lease)), session=session)
            while isinstance(
                found := (yield self._submit(waiters, Consistency.LINEARIZABLE)), Reply
            ):
                listed = results.decode_range_result(found.body)
                keys = [waiter.key for waiter in wait_queue.in_order(listed.items)]
                if key not in keys[1:]:
                    self.succeeded[LOCK] += counts and key in keys
                    break
                change = WatchPosition(keys[0], listed.revision + 1).question()
                yield self._submit(change, Consistency.LINEARIZABLE, wait_ms=WATCH_MS)
            yield self._submit(commands.encode_revoke(lease), idempotent=True)

    def _disturb(self, level: Consistency) -> Process:
        while True:
            yield None
            if not isinstance(
                (yield self._submit(GET, level, self._draws.between(*SHORT_MS))), Reply
            ):
                self._reach("short_call_timed_out")

    def _hold_leases(self) -> Process:
        while True:
            yield None
            ttl_ms, sent_ms = self._draws.between(*TTL_MS), self._now_ms()
            # Not repeatable, so that the rule for leases does not depend on the one for requests.
            granted = yield self._submit(encode_grant(ttl_ms), timeout_ms=ttl_ms)
            if isinstance(granted, Reply):
                yield from self._hold(decode_lease_result(granted.body).lease, ttl_ms, sent_ms)

    def _hold(self, lease: int, ttl_ms: int, sent_ms: int) -> Process:
        """Renew a lease as `HeldLease` does, until it is lost."""
        while (left_ms := sent_ms + ttl_ms - self._now_ms()) > 0:
            if left_ms > 2 * ttl_ms // 3:
                yield None
                continue
            renewal = self._renewal = _Renewal(encode_renew([lease]), sent_ms + ttl_ms)
            sent_ms = self._now_ms()
            outcome = yield self._submit(renewal.body, timeout_ms=left_ms, idempotent=True)
            if not isinstance(outcome, Reply):
                if renewal.is_answered:
                    raise Violation(
                        f"lease {lease} is lost, although a renewal was answered in time"
                    )
                return
            if not is_renewed(lease, outcome.body):
                return

    def _submit(
        self,
        body: bytes,
        level: Consistency = Consistency.WRITE,
        timeout_ms: int = LONG_MS,
        **options: Any,
    ) -> int:
        now_ms = self._now_ms()
        return self._core.submit(body, level, timeout_ms=timeout_ms, now_ms=now_ms, **options)

    def _now_ms(self) -> int:
        return self._scheduler.now_us // 1000
