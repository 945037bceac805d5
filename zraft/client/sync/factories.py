# Generated from zraft/client/aio/factories.py by scripts/unasync.py: edit that file.
"""The methods by which both clients make recipes, proxies and watched queries.

They stand above `requests`, which the recipes use. Each imports its recipe at the first call.
"""

from collections.abc import Iterator
from typing import Any, Unpack, cast, overload

from zraft import clock
from zraft.client.sync.requests import BaseClient
from zraft.client.sync.stopping import stoppable
from zraft.client.values.arguments import ProxyOptions, WatchOptions
from zraft.client.values.key_ranges import Keys, as_keys
lazy from zraft.client.sync.barriers import Barrier, DoubleBarrier
lazy from zraft.client.sync.counters import Counter
lazy from zraft.client.sync.elections import Election
lazy from zraft.client.sync.leases import Lease
lazy from zraft.client.sync.locks import Lock
lazy from zraft.client.sync.parties import Party
lazy from zraft.client.sync.prefixes import read_all
lazy from zraft.client.sync.queueing.inspection import all_counts
lazy from zraft.client.sync.queues import Queue
lazy from zraft.client.sync.shared_locks import ReadWriteLock, Semaphore
lazy from zraft.client.sync.watched_queries import Watcher, check_options, follow_query
lazy from zraft.client.cache import Cache
lazy from zraft.client.values.job_info import QueueCounts
lazy from zraft.machine.objects.classes import Proxy, Replicated


class Factories(BaseClient):
    """The base class of a client: its requests, and everything that is built on them."""

    def lease(self, ttl: float) -> Lease:
        """Return a lease that is renewed in the background until its `with` block ends.

            with client.lease(ttl=10) as lease:
                client.kv.put("workers/w1", "10.0.0.1", lease=lease.id)
            client.kv.get("workers/w1")  # None

        The lease's keys are deleted when the block ends, or when this process stops renewing. If
        the lease is lost during the block, `lease.lost` is set and `lease.check()` raises LockLost.

        Args:
            ttl: for how many seconds the lease outlives its last renewal. Choose several times the
                length of an election and of any pause of this process.

        Raises:
            ControlError: on entering the block: `ttl` is out of range.
            Full: on entering the block: the store has no room.
            Unavailable, Busy, OutcomeUnknown: on entering the block: an outage.
        """
        return Lease(self, ttl)

    def lock(
        self,
        name: str,
        *,
        ttl: float = 10.0,
        timeout: float | None = None,
        owner: str | None = None,
        keep_waiting: bool = False,
    ) -> Lock:
        """Return a distributed lock, which one client holds at a time. Nothing is sent yet.

            with client.lock("build", ttl=10, timeout=60) as lock:
                print("my fencing token is", lock.token)
                lock.check()  # raises LockLost if the lock has expired

        Clients get the lock in the order of their arrival. The lock is not reentrant. A paused
        holder can lose the lock without noticing, so protect your writes with `lock.token`, or with
        `client.proxy(…, fence=lock)`. `Lock` has the guarantees.

        Args:
            name: any text. All clients that use this name share one object.
            ttl: for how many seconds the place of a client that has died stays taken. The client
                renews it in the background. Choose several times the longest pause.
            timeout: for how many seconds to wait for your turn; None: no limit; 0: one attempt.
            owner: the name that other clients see; None: this process and its host.
            keep_waiting: wait through outages instead of raising Unavailable, until `timeout`.

        Raises:
            LockBusy: on entering the block: your turn did not come within `timeout`.
            Unavailable, Busy, OutcomeUnknown: on entering the block: an outage.
            LockLost: on leaving the block: the lock was lost, so another client may have held it.
        """
        return Lock(
            self,
            name,
            ttl=ttl,
            timeout=timeout,
            owner=owner,
            keep_waiting=keep_waiting,
        )

    def election(
        self,
        name: str,
        *,
        ttl: float = 10.0,
        timeout: float | None = None,
        owner: str | None = None,
        keep_waiting: bool = False,
    ) -> Election:
        """Return a leader election among clients. Nothing is sent yet.

            with client.election("primary", owner="10.0.0.1:80") as leader:
                print("leading with the token", leader.token)

        An election is a lock whose holder is the leader. Its `run` and `in_background` also run
        your work again after a lost leadership. `holder` and `observe` tell who leads.

        Args:
            name: any text. All clients that use this name share one object.
            ttl: for how many seconds the place of a client that has died stays taken. The client
                renews it in the background. Choose several times the longest pause.
            timeout: for how many seconds to wait for your turn; None: no limit; 0: one attempt.
            owner: the name that other clients see; None: this process and its host.
            keep_waiting: wait through outages instead of raising Unavailable, until `timeout`.

        Raises:
            LockBusy: on entering the block: your turn did not come within `timeout`.
            Unavailable, Busy, OutcomeUnknown: on entering the block: an outage.
            LockLost: on leaving the block: the lock was lost, so another client may have held it.
        """
        return Election(
            self,
            name,
            ttl=ttl,
            timeout=timeout,
            owner=owner,
            keep_waiting=keep_waiting,
        )

    def cache(self, prefix: Keys) -> Cache:
        """Load the keys with a prefix into a local mapping that follows the store.

            client.kv.put("config/db", "postgres://db1")
            config = client.cache("config/")
            config["db"]  # b"postgres://db1"

        Reading the mapping sends no request. It lags behind the store, usually by milliseconds, and
        keeps its content during an outage. It follows the store until its `close`, or the client's.

        Args:
            prefix: the start of the keys. The mapping's keys are str, and lack this prefix. With a
                `KeyRange` instead, the mapping has the whole keys.

        Raises:
            Unavailable, Busy: the cluster did not answer in time.
        """
        asked_ms = clock.now_ms()
        keys = as_keys(prefix)
        revision, items = read_all(self.kv, keys)
        return Cache(keys, revision, items, self, asked_ms=asked_ms)

    @overload
    def queue[Value](self, name: str, *, type: type[Value]) -> Queue[Value]: ...

    @overload
    def queue(self, name: str, *, type: Any = Any) -> Queue[Any]: ...

    def queue(self, name: str, *, type: Any = Any) -> Queue[Any]:
        """Return a queue whose jobs stay until a worker has finished them. Nothing is sent yet.

            client.queue("mail", type=Mail).put(Mail(to="ada"))

            with client.queue("mail", type=Mail).consume() as job:
                send(job.value.to)

        Args:
            name: any text. A queue exists as soon as it has a job.
            type: the type of the jobs' values, such as a dataclass, a pydantic model or
                `list[UUID]`. `put` checks it, and `job.value` has it. A pydantic model is stored
                as `model_dump(mode="json", by_alias=True)`, and cannot be inside a dataclass.

        Raises:
            TypeError: values cannot be decoded as `type`.
        """
        return Queue(self, name, type=type)

    def queues(self, prefix: str = "", *, timeout: float | None = None) -> list[QueueCounts]:
        """Return the queues that have jobs, by name, each with the numbers of its jobs.

            for counts in client.queues():
                print(counts.name, counts.waiting, counts.dead)

        The jobs of `NAME.dead` count as the dead ones of `NAME`.

        Args:
            prefix: the start of the names. A user needs the right to read all such queues.
            timeout: in seconds, for each request; None takes the client's.

        Raises:
            Unavailable, Busy: an outage.
        """
        found = all_counts(self, prefix, timeout)
        return [one for one in found if one.waiting or one.delayed or one.running or one.dead]

    def semaphore(
        self,
        name: str,
        limit: int,
        *,
        ttl: float = 10.0,
        timeout: float | None = None,
        owner: str | None = None,
        keep_waiting: bool = False,
    ) -> Semaphore:
        """Return a lock that up to `limit` clients hold at a time. Nothing is sent yet.

            with client.semaphore("downloads", 3):
                print("at most three clients are here")

        Make an object for each use: threads that share one object hold it one at a time.

        Args:
            name: any text. All clients that use this name share one object.
            limit: the number of holders. All clients must name the same limit.
            ttl: for how many seconds the place of a client that has died stays taken. The client
                renews it in the background. Choose several times the longest pause.
            timeout: for how many seconds to wait for your turn; None: no limit; 0: one attempt.
            owner: the name that other clients see; None: this process and its host.
            keep_waiting: wait through outages instead of raising Unavailable, until `timeout`.

        Raises:
            ControlError: `limit` is below 1.
            LockBusy: on entering the block: your turn did not come within `timeout`.
            Unavailable, Busy, OutcomeUnknown: on entering the block: an outage.
            LockLost: on leaving the block: the lock was lost, so another client may have held it.
        """
        return Semaphore(
            self,
            name,
            limit,
            ttl=ttl,
            timeout=timeout,
            owner=owner,
            keep_waiting=keep_waiting,
        )

    def rwlock(
        self,
        name: str,
        *,
        ttl: float = 10.0,
        owner: str | None = None,
    ) -> ReadWriteLock:
        """Return a lock for many readers or one writer. Nothing is sent yet.

            with client.rwlock("config").read():
                print("other readers may be here, but no writer")

        `read` and `write` return the locks to enter, and take the `timeout`.

        Args:
            name: any text. All clients that use this name share one object.
            ttl: for how many seconds the place of a client that has died stays taken. The client
                renews it in the background. Choose several times the longest pause.
            owner: the name that other clients see; None: this process and its host.
        """
        return ReadWriteLock(self, name, ttl, owner)

    def counter(self, name: str) -> Counter:
        """Return a shared 64-bit counter that starts at 0. Nothing is sent yet.

            client.counter("orders").add()  # 1

        Args:
            name: any text. All clients that use this name share one object.
        """
        return Counter(self, name)

    def barrier(self, name: str) -> Barrier:
        """Return a barrier, at which clients wait until it is released. Nothing is sent yet.

            barrier = client.barrier("start")
            barrier.hold()  # from now on, `wait` blocks in all clients
            barrier.release()

        Args:
            name: any text. All clients that use this name share one object.
        """
        return Barrier(self, name)

    def double_barrier(
        self,
        name: str,
        size: int,
        *,
        ttl: float = 10.0,
        timeout: float | None = None,
        owner: str | None = None,
        keep_waiting: bool = False,
    ) -> DoubleBarrier:
        """Return a block that `size` clients enter together, and leave together.

            with client.double_barrier("phase", size=1):  # usually several clients
                print("all clients have arrived")

        Args:
            name: any text. All clients that use this name share one object.
            size: how many clients must arrive before any of them enters.
            ttl: for how many seconds the place of a client that has died stays taken. The client
                renews it in the background. Choose several times the longest pause.
            timeout: in seconds, for each of the two waits; None: no limit.
            owner: the name that other clients see; None: this process and its host.
            keep_waiting: wait through outages instead of raising Unavailable, until `timeout`.

        Raises:
            ControlError: `size` is below 1.
            TimedOut: the others did not arrive, or did not leave, within `timeout`.
            LockLost: on leaving the block: this client's place has expired.
            Unavailable, Busy, OutcomeUnknown: an outage during a wait.
        """
        return DoubleBarrier(
            self,
            name,
            size,
            ttl=ttl,
            timeout=timeout,
            owner=owner,
            keep_waiting=keep_waiting,
        )

    def party(
        self,
        name: str,
        owner: str | None = None,
        *,
        ttl: float = 10.0,
        keep_waiting: bool = False,
    ) -> Party:
        """Return a group of live clients, for service discovery. Nothing is sent yet.

            with client.party("workers", "10.0.0.1:80") as party:
                party.members()  # ["10.0.0.1:80"]

        A client is a member during the `with` block. To list the members, you need not join.

        Args:
            name: any text. All clients that use this name share one object.
            owner: the name that other clients see; None: this process and its host.
            ttl: for how many seconds the place of a client that has died stays taken. The client
                renews it in the background. Choose several times the longest pause.
            keep_waiting: wait through outages instead of raising Unavailable, without a limit.

        Raises:
            Unavailable, Busy, OutcomeUnknown: on entering the block: an outage.
        """
        return Party(
            self,
            name,
            ttl=ttl,
            timeout=None,
            owner=owner,
            keep_waiting=keep_waiting,
        )

    def proxy[Object: Replicated](
        self, kind: type[Object], **options: Unpack[ProxyOptions]
    ) -> Proxy[Object]:
        """Return an object with the commands and queries of a class that the cluster replicates.

            inventory = client.proxy(Inventory)
            inventory.add("apple", 10)
            inventory.count("apple", consistency="stale")

        A command is sent again until its outcome is certain, and applied once. All proxies of a
        client share the session of `once` for that, which ends when the client is closed.

        With `fence=lock`, a command raises LockLost and changes nothing unless that lock or
        election is held when the command is applied. Create such a proxy inside the lock's `with`
        block. After the block, the proxy raises LockLost, even if you acquire the lock again. With
        `fence=job`, the command needs the claim on that job of a queue.

        A call of the proxy raises what your method raises, or one of the errors below.

        Args:
            kind: a subclass of `zraft.Replicated` or `zraft.Database` that the cluster runs.
            **options: `timeout` and `at`; for queries `consistency` and `max_staleness`, all as in
                `kv.get`; and for commands `fence`. A single call takes the same keywords, unless
                the method has an argument of that name.

        Raises:
            TypeError: `kind` is no such class, an option is unknown, or an argument of a call has
                the wrong type.
            LockLost: the `fence` is not held; nothing changed.
            Unavailable, Busy: an outage; nothing changed, so you can try again.
            OutcomeUnknown: an outage outlasted `timeout`; the command may or may not be applied.
        """
        return self._own_session.proxy(kind, **options)

    def watch[Object: Replicated](
        self, kind: type[Object], **options: Unpack[WatchOptions]
    ) -> type[Object]:
        """Return the queries of a replicated class. Each yields its value, and again on a change.

            for count in client.watch(Inventory).count("pear"):
                print(count)
                break

        Values may be skipped, but the last one always arrives. Each is at least as new as all that
        any client had read or written when the loop asked for it. The watch resumes at another node
        when one fails. The loop raises what the query raises, and the errors below. To watch keys,
        use `kv.watch`.

        Args:
            kind: a subclass of `zraft.Replicated` or `zraft.Database` that the cluster runs.
            **options: `within`, `timeout`, `at` and `keep_waiting`, as in `kv.watch`.

        Raises:
            InvalidCommand: the query keeps taking more than 5 ms.
            Unavailable, Busy: no node could answer within `timeout`.
            Unsupported: the cluster has no classes.
        """
        return cast("type[Object]", Watcher(self, kind, options))  # see `QueryMethod`

    @stoppable
    def watch_query(self, body: bytes, **options: Unpack[WatchOptions]) -> Iterator[bytes]:
        """Yield a custom state machine's answer to a query, and again on a change.

            for balance in client.watch_query(b"ada"):
                print(balance)

        The guarantees and the errors are those of `watch`.

        Args:
            body: the request for the state machine's `query`.
            **options: `within`, `timeout`, `at` and `keep_waiting`, as in `kv.watch`.
        """
        if type(body) is not bytes:
            raise TypeError(f"the body of a request is bytes, not {type(body).__name__}")
        check_options(options)
        return follow_query(self, body, **options)
