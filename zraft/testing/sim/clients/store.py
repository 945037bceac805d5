"""A simulated client for transactions, historical reads, leases, compactions and watches.

Its keys are separate from those of the other clients. Writers run one request at a time, and
watchers always have a subscription, like `client.kv.changes` or `watch`. At the end,
`zraft.testing.checker.store` checks their history together with the events from `ReferenceStore`,
which reveal the outcome of every transaction.
"""

from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from zraft.client.engine.nodes import WATCH_MS
from zraft.client.engine.pending import FinishedRequest, Subscription
from zraft.client.values.watches import WatchPosition
from zraft.errors import Compacted, InvalidCommand, RequestError, ZraftError
from zraft.machine.kv.commands import encode_compact, encode_grant, encode_renew
from zraft.machine.kv.results import decode_changes_result, decode_lease_result
from zraft.protocol.client import Consistency, Reply
from zraft.testing.checker.store_history import Lease, Line, WatchResponse
from zraft.testing.kv_workload import PREFIX, TxnGenerator, encode, item_of, with_answer
from zraft.testing.sim.checks.responses import is_renewed
from zraft.testing.sim.clients.shell import ClientShell
lazy from zraft.testing.sim.scene import Scene

KEYS = 5
WRITERS = 3
PAUSE_US = 100_000  # before a watcher retries a refused request
SUBSCRIPTION_MS = (WATCH_MS, 5_000, 3_600_000)  # the first needs no keep-alives
LEASE_MS = (200, 3_000)
KINDS = (("ask", 90.0), ("lease", 9.0), ("compact", 1.0))
BEAT_US = 100_000
GUARDED_PUTS = 0.8  # their share of the requests, in worlds that have them

Handler = Callable[[Reply | ZraftError], None]


class SimWriter:
    """One writing process. It takes a new name after an unknown outcome."""

    def __init__(self, user: TxnGenerator, number: int) -> None:
        self.user = user
        self.number = number
        self.incarnation = 0
        self.ttl_ms = 0

    @property
    def name(self) -> str:
        return f"s{self.number}.{self.incarnation}"


class SimWatcher:
    """The position of one watcher. After a `Compacted` error it restarts under a new name."""

    def __init__(self, number: int, prefix: str) -> None:
        self.number = number
        self.prefix = prefix
        self.incarnation = 0
        self.through = 1
        self.node = 0
        self.position = WatchPosition(prefix, 1)
        self.subscription: Subscription | None = None


class StoreClient(ClientShell):
    """Runs writers and watchers on the store and records their history."""

    def __init__(self, scene: Scene, number: int) -> None:
        super().__init__(scene, number, scene.draws("client of the store"))
        self.lines: list[Line] = []
        """The recorded history."""
        self.scatter = self._plan.scatter
        """The share of requests that are pinned to a random node."""
        self._handlers: dict[int, Handler] = {}
        users = [TxnGenerator(self._draws, one, KEYS) for one in range(WRITERS)]
        self._writers = [SimWriter(user, one) for one, user in enumerate(users)]
        self._watchers = [
            SimWatcher(one, f"{PREFIX}{one}" if one % 2 else PREFIX)
            for one in range(self._plan.watchers)
        ]

        self._writing = 0  # requests
        self._modified: dict[str, int] = {}  # by key, as a watcher last saw it; 0: deleted

    @property
    def outstanding(self) -> int:
        """Requests of writers that have not ended."""
        return self._writing

    @property
    def behind(self) -> int:
        """The number of watchers that are behind the newest revision that a writer has seen."""
        newest = max(writer.user.newest for writer in self._writers)
        return sum(watcher.through < newest for watcher in self._watchers)

    def start(self) -> None:
        """Start all writers and watchers."""
        for writer in self._writers:
            self._scheduler.after(self._draws.exponential(self._plan.think_us), self._write, writer)
        for watcher in self._watchers:
            self._watch(watcher)

    def quiesce(self) -> None:
        """Stop writing. From now on all watchers take progress, which shows how far they are."""
        super().quiesce()
        for watcher in self._watchers:
            if watcher.subscription is not None:
                watcher.subscription.wants_progress = True

    def _submit(self, body: bytes, consistency: Consistency, handler: Handler) -> None:
        request_id = self._request(body, consistency, target=self._target())
        self._handlers[request_id] = handler
        self._send_soon(request_id)

    def _target(self) -> str | None:
        draws = self._draws
        return f"n{draws.pick(self._ids)}" if draws.chance(self.scatter) else None

    def _send_soon(self, request_id: int) -> None:
        self._scheduler.events += 1
        self._trace.state(self._scheduler.now_us, self._number, request_id)
        self._scheduler.after(1, self._pump)  # not now: the core may be handing out results

    def _finish(self, finished: FinishedRequest) -> None:
        self._handlers.pop(finished.request_id)(finished.outcome)

    # Writers

    def _write(self, writer: SimWriter) -> None:
        if self.quiet or self._puts_off(self._write, writer):
            return
        self._writing += 1
        user, now_ns = writer.user, self._scheduler.now_us * 1000
        kind = self._draws.weighted(KINDS)
        if kind == "lease":
            if not user.lease:
                writer.ttl_ms = self._draws.between(*LEASE_MS)
            body = encode_renew([user.lease]) if user.lease else encode_grant(writer.ttl_ms)
            self._submit(body, Consistency.WRITE, partial(self._on_lease, writer, now_ns))
        elif kind == "compact":
            body = encode_compact(max(1, user.newest - self._draws.below(100)))
            self._submit(body, Consistency.WRITE, partial(self._schedule_next, writer))
        else:
            if self._plan.guarded_puts and self._draws.chance(GUARDED_PUTS):
                txn = user.draw_guarded_put(writer.name, now_ns, self._modified)
            else:
                txn = user.draw(writer.name, now_ns)

            def take(outcome: Reply | ZraftError) -> None:
                ended_ns = self._scheduler.now_us * 1000
                if isinstance(outcome, Reply):
                    answered = with_answer(txn, outcome.body, ended_ns)
                    user.learn(answered)
                    self.lines.append(answered)
                elif isinstance(outcome, RequestError) and outcome.maybe_applied:
                    writer.incarnation += 1
                    self.lines.append(txn)
                else:
                    user.lease *= not isinstance(outcome, InvalidCommand)  # the lease expired
                    self.lines.append(replace(txn, status="fail", return_ns=ended_ns))
                self._schedule_next(writer, outcome)

            self._submit(*encode(txn), take)

    def _schedule_next(self, writer: SimWriter, _: Reply | ZraftError) -> None:
        self._writing -= 1
        pause_us = 1 + self._draws.exponential(self._plan.think_us)
        if self._plan.guarded_puts:  # writers start together, so that their entries form runs
            pause_us += -(self._scheduler.now_us + pause_us) % BEAT_US
        self._scheduler.after(pause_us, self._write, writer)

    def _on_lease(self, writer: SimWriter, asked_ns: int, outcome: Reply | ZraftError) -> None:
        """Record the result of a lease grant or renewal."""
        user, lease = writer.user, writer.user.lease
        user.lease = 0
        if isinstance(outcome, Reply):
            if not lease:
                user.lease = decode_lease_result(outcome.body).lease
            elif is_renewed(lease, outcome.body):
                user.lease = lease
        if user.lease:
            ended_ns = self._scheduler.now_us * 1000
            self.lines.append(
                Lease(
                    process=writer.name,
                    lease=user.lease,
                    ttl_ms=writer.ttl_ms,
                    invoke_ns=asked_ns,
                    return_ns=ended_ns,
                    status="ok",
                )
            )
        self._schedule_next(writer, outcome)

    # Watchers

    def _watch(self, watcher: SimWatcher) -> None:
        asked_us = self._scheduler.now_us

        def take() -> None:
            pause_us = 1
            while subscription.news:
                outcome = subscription.news.popleft().outcome
                self._on_events(watcher, asked_us * 1000, outcome)
                pause_us = 1 if isinstance(outcome, Reply | Compacted) else PAUSE_US
            if subscription.has_ended:
                self._scheduler.after(pause_us, self._watch, watcher)

        subscription = self._core.subscribe(
            watcher.position.question(),
            wait_ms=self._draws.pick(SUBSCRIPTION_MS),
            timeout_ms=WATCH_MS,
            now_ms=asked_us // 1000,
            target=self._target(),
            on_news=take,
            progress=self.quiet or self._draws.chance(0.5),
        )
        watcher.subscription = subscription
        self._send_soon(subscription.request_id)

    def _on_events(self, watcher: SimWatcher, asked_ns: int, outcome: Reply | ZraftError) -> None:
        if isinstance(outcome, Reply):
            changes = watcher.position.take(decode_changes_result(outcome.body))
            self.lines.append(
                WatchResponse(
                    process=f"w{watcher.number}.{watcher.incarnation}",
                    prefix=watcher.prefix,
                    after=watcher.through,
                    through=changes.through,
                    newest=changes.revision,
                    events=[item_of(event) for event in changes.events],
                    invoke_ns=asked_ns,
                    return_ns=self._scheduler.now_us * 1000,
                )
            )
            for event in changes.events:
                self._modified[event.key.decode()] = event.revision if event.version else 0
            watcher.through = changes.through
            if watcher.node not in {0, outcome.member_id}:
                self._reach("watcher_moved")
            watcher.node = outcome.member_id
        elif isinstance(outcome, Compacted):
            self._reach("watcher_too_late")
            watcher.incarnation += 1
            watcher.through = outcome.oldest - 1
            watcher.position = WatchPosition(watcher.prefix, outcome.oldest)
