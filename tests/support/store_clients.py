"""Clients of a real store in this process, on a clock that only waiting advances.

The recipes run unchanged, and each request is counted. Nothing runs in the background, so a lease
ends after its ttl, as that of a killed process does. Import the fixture `bench` by name.
"""

import asyncio
import inspect
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any

import pytest

from zraft import clock
from zraft.client.aio.factories import AsyncFactories
from zraft.client.net.threads import make_event
from zraft.client.recipes.job_keys import DELAY_CLAIM, QueueKeys, new_slot, timed
from zraft.client.sync.factories import Factories
from zraft.client.values.job_values import encode_job
from zraft.client.values.results import CallResult
from zraft.errors import Compacted, Full, InvalidCommand
from zraft.machine.base import CommandError, Ctx
from zraft.machine.kv.commands import encode_time_query
from zraft.machine.kv.history import Bounds
from zraft.machine.kv.refusals import COMPACTED, FULL
from zraft.machine.kv.results import TimeResult, encode_result
from zraft.machine.kv.store import KV
from zraft.machine.levels import NEWEST
from zraft.protocol.client import Consistency

EPOCH_MS = 1_800_000_000_000  # a whole number of hours


class StoreBench:
    """A store, its time, and what its clients have cost."""

    def __init__(self, kind):
        self.store = KV()
        self.store.level = NEWEST.number
        self.tell_time = self._tell_time
        self.bounds = Bounds()
        self.now_ms = 1_000
        self.lost_ms = 0  # without a leader, which log time does not count
        self.skew_ms = 0  # of the clients' time of day
        self.cluster_skew_ms = 0
        self.is_held = False  # by a deploy
        self.entries = self.requests = self.received_bytes = 0
        self.before_request = lambda body, is_write: None
        self.alarms = []
        """Pairs of a time and a function, to act while a client waits."""
        self._kind = kind

    def client(self):
        return self._kind(self)

    def costs(self):
        return self.entries, self.requests, self.received_bytes

    def apply(self, command):
        self.entries += 1
        return self.store.apply(self._ctx(), command)

    def pass_time(self, ms, *, until=lambda: False):
        """Let leases expire and alarms ring, each at its time."""
        end_ms = self.now_ms + ms
        while True:
            while command := self.store.maintenance_command(self._ctx().log_time_ms, self.bounds):
                self.apply(command)
            for alarm in [alarm for alarm in self.alarms if alarm[0] <= self.now_ms]:
                self.alarms.remove(alarm)
                alarm[1]()
            if self.now_ms >= end_ms or until():
                return
            expiry_ms = self.store.next_expiry_ms() + self.lost_ms
            self.now_ms = min(end_ms, expiry_ms, *(at_ms for at_ms, _ in self.alarms))

    def outage(self, ms):
        self.now_ms += ms
        self.lost_ms += ms

    def answer(self, body, consistency, wait_ms):
        is_write = consistency is Consistency.WRITE
        self.before_request(body, is_write)
        self.requests += 1
        try:
            if wait_ms:
                watch = self.store.watch(body)
                self.pass_time(wait_ms, until=lambda: self.store.changes(watch))
            result = self.apply(body) if is_write else self._query(body)
        except CommandError as refusal:
            if str(refusal).startswith(COMPACTED):
                raise Compacted("refused", why=str(refusal)) from None
            error = Full if str(refusal).startswith(FULL) else InvalidCommand
            raise error("refused", why=str(refusal)) from None
        self.received_bytes += len(result)
        return CallResult(result)

    def _query(self, body):
        if body == encode_time_query():
            return encode_result((self.store.revision, *self.tell_time()))
        return self.store.query(self._ctx(), body)

    def _tell_time(self):
        time_ms = EPOCH_MS + self.now_ms + self.cluster_skew_ms
        return TimeResult(time_ms, time_ms, self.is_held)

    def _ctx(self):
        return Ctx(self.entries, 1, self.now_ms - self.lost_ms)


class _Common:
    timeout = 5.0
    _closed = False
    _found = run_until = None

    def __init__(self, bench):
        super().__init__()
        self._bench = bench
        self.background = []

    def run_in_background(self, work):
        self.background.append(work)
        return SimpleNamespace(cancel=lambda: None)


class _Blocking(_Common, Factories):
    make_event = staticmethod(make_event)

    def call(self, body, consistency, *, wait_ms=0, **_):
        return self._bench.answer(body, consistency, wait_ms)

    def subscribe(self, body, *, wait_ms, **_):
        yield self.call(body, Consistency.LINEARIZABLE, wait_ms=max(1, wait_ms))

    def sleep(self, seconds):
        self._bench.pass_time(round(1000 * seconds))


class Asynchronous(_Common, AsyncFactories):
    make_event = staticmethod(asyncio.Event)

    async def call(self, body, consistency, *, wait_ms=0, **_):
        return self._bench.answer(body, consistency, wait_ms)

    async def subscribe(self, body, *, wait_ms, **_):
        yield await self.call(body, Consistency.LINEARIZABLE, wait_ms=max(1, wait_ms))

    async def sleep(self, seconds):
        self._bench.pass_time(round(1000 * seconds))


def done(result):
    """Return the result of a call of either client. These coroutines are never suspended."""
    if not inspect.iscoroutine(result):
        return result
    try:
        result.send(None)
    except StopIteration as stop:
        return stop.value
    raise AssertionError("it waits for an event loop")


def inside(block):
    """Return a context manager for the block of either client."""
    return block if hasattr(block, "__enter__") else _inside(block)


@contextmanager
def _inside(block):
    value = done(block.__aenter__())
    try:
        yield value
    except BaseException as error:
        done(block.__aexit__(type(error), error, error.__traceback__))
        raise
    done(block.__aexit__(None, None, None))


@pytest.fixture(params=[_Blocking, Asynchronous], ids=["Client", "AsyncClient"])
def bench(request):
    made = StoreBench(request.param)
    clock.replace(
        loop_ns=lambda: made.now_ms * 10**6,
        wall_ns=lambda: (EPOCH_MS + made.now_ms + made.skew_ms) * 10**6,
    )
    yield made
    clock.replace(loop_ns=None, wall_ns=None)


def put_with_hold(bench, value, delay, *, skew_ms=0, is_timed=False):
    """Store a delayed job of the queue "mail" with a hold, as releases up to 0.14.0 have."""
    keys, kv = QueueKeys.of("mail"), bench.client().kv
    due_ms = EPOCH_MS + bench.now_ms + skew_ms + 1000 * delay
    slot = new_slot(0, bench.store.revision, timed(due_ms) if is_timed else due_ms)
    done(kv.put(keys.jobs + slot, encode_job(value, Any)))
    done(kv.put(keys.claims + slot, DELAY_CLAIM, ttl=delay))
