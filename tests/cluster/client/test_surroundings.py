"""Clients after a fork from C, in signal handlers, under a frozen clock, and in a user's tests."""

import asyncio
import ctypes
import os
import sys
import time
from contextlib import suppress
from itertools import count
from types import SimpleNamespace
from unittest import mock

import pytest

import zraft
from examples.service.shop import Shop
from tests.cluster.client.test_client_interrupts import LIBRARY
from tests.cluster.client.test_shared_client import (
    PATIENCE_S,
    TTL_S,
    in_child,
    together,
    until,
)
from tests.cluster.harness import STEADY
from zraft.client.net import forks
from zraft.client.net.redirection import redirect
from zraft.client.net.threads import make_event
from zraft.client.sync import jobs

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


@pytest.fixture(scope="module")
def cluster():
    with zraft.start(nodes=1, settings=STEADY, objects=[Shop]) as started:
        yield started


@pytest.fixture
def client(cluster):
    with cluster.client(timeout=PATIENCE_S) as made:
        yield made


# Forks


@pytest.fixture
def without_hooks(monkeypatch):
    monkeypatch.setattr(os, "fork", ctypes.PyDLL(None).fork)


@pytest.mark.parametrize("advice", [forks.MADV_WIPEONFORK, -1], ids=["page", "pid"])
def test_both_kinds_of_flag_notice_a_fork(without_hooks, monkeypatch, advice):
    monkeypatch.setattr(forks, "MADV_WIPEONFORK", advice)
    flag = forks.fork_flag()
    in_child(lambda: flag[0] and pytest.fail("it passes for the parent"))
    assert flag[0]


@pytest.mark.thorough
def test_a_fork_from_c_has_its_own_connections_sessions_and_caches(cluster, client, without_hooks):
    """The parent holds things with asyncio: Python cannot survive such a fork of a busy thread."""
    aio = cluster.async_client(timeout=PATIENCE_S)
    lock = aio.lock("forked", ttl=TTL_S)
    client.once().kv.incr("forked/n")
    parents = client.once().session_id

    def child():
        together(lambda _: client.once().kv.incr("forked/n"), 4)
        assert (lock.left, client.once().session_id == parents) == (0, False)
        assert cache["n"] == b"5"
        asyncio.run(aio.kv.incr("forked/n"))
        until(lambda: cache["n"] == b"6")
        client.close()

    with asyncio.Runner() as runner:
        cache = runner.run(aio.cache("forked/"))
        runner.run(lock.acquire())
        in_child(child)
        runner.run(lock.release())
        runner.run(aio.close())
    assert (client.once().kv.incr("forked/n").value, client.once().session_id) == (7, parents)


@pytest.mark.parametrize("lazy", [False, True])
def test_in_the_master_of_uwsgi_a_cache_starts_no_thread_and_a_lock_warns(
    cluster, monkeypatch, lazy
):
    uwsgi = SimpleNamespace(worker_id=lambda: 0, masterpid=os.getpid)
    monkeypatch.setitem(sys.modules, "uwsgi", uwsgi)
    with zraft.Client(cluster.name, timeout=PATIENCE_S, lazy=lazy) as client:
        client.kv.put("uwsgi/in", "master")
        cache = client.cache("uwsgi/")
        assert (cache["in"], cache._job) == (b"master", None)

        def worker():
            uwsgi.worker_id = lambda: 1
            client.kv.put("uwsgi/in", "worker")
            assert (cache["in"], cache._follower.is_running()) == (b"worker", True)

        in_child(worker)
        with pytest.warns(RuntimeWarning, match="lazy-apps"), client.lock("uwsgi"):
            pass


# Signal handlers


def is_handled(call, handler, step):
    """Run a handler at the nth point of a call at which Python may; return if there is one."""
    steps = count()

    def profile(frame, event, _):
        is_ours = frame.f_code.co_filename.startswith(LIBRARY)
        if event in {"call", "c_return"} and is_ours and next(steps) == step:
            handler()

    sys.setprofile(profile)
    try:
        call()
    finally:
        sys.setprofile(None)
    return next(steps) > step


@pytest.mark.thorough
@pytest.mark.parametrize("is_new", [False, True])
def test_close_at_any_point_of_a_call_closes_all_and_raises_only_own_errors(cluster, is_new):
    def closes_at(step):
        def call():
            with suppress(zraft.Unavailable, zraft.OutcomeUnknown, zraft.ControlError):
                client.lease(1).begin() if is_new else client.once().kv.put("closing", "1")

        with zraft.Client(cluster.name, environ=cluster.environ, lazy=True) as client:
            if not is_new:
                call()
            if not is_handled(call, client.close, step):
                return False
            with pytest.raises(zraft.ControlError, match="closed"):
                client.noop()
            until(lambda: client._driver is None or client._driver.sockets._context._context.closed)
            until(lambda: not client._background or client._background._worker._loop.is_closed())
        return True

    assert next(step for step in count() if not closes_at(step)) > 50


@pytest.mark.thorough
def test_a_handler_can_close_a_watch_at_any_point(client):
    for step in range(200):
        watch = client.kv.watch("quiet")
        assert is_handled(lambda watch=watch: list(watch), watch.close, step)
        assert client.core.outstanding == 0


# Frozen clocks


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("jump_s", [None, 1e9], ids=["before the lock", "under the lock"])
def test_a_lock_is_renewed_while_the_clock_is_frozen(either, cluster, monkeypatch, jump_s):
    client, now = either.client(cluster.name, environ=cluster.environ), time.monotonic()
    lock = client.lock("frozen", ttl=3)
    if jump_s is None:
        monkeypatch.setattr(time, "monotonic", lambda: now)
    either(lock.acquire())
    monkeypatch.setattr(time, "monotonic", lambda: now + (jump_s or 0))
    either(client.sleep(3.5))
    either(lock.release())


def test_calls_time_out_before_during_and_after_a_freeze(either, monkeypatch, tmp_path_factory):
    client = either.client(f"ipc://{tmp_path_factory.mktemp('f')}/none", timeout=0.05)
    for monotonic in (time.monotonic, lambda: 0.0, lambda: 1e9, time.monotonic):
        monkeypatch.setattr(time, "monotonic", monotonic)
        with pytest.raises(zraft.Unavailable):
            either(client.lock("frozen").acquire())


# The cluster of a test


@pytest.fixture(scope="module")
def real():
    with zraft.start(nodes=1, settings=STEADY) as started:
        yield started


@pytest.fixture
def default(real, monkeypatch):
    """A client of the cluster that is used outside of tests."""
    monkeypatch.delenv("ZRAFT_CLUSTER", raising=False)
    monkeypatch.setattr("zraft.topology.paths.DEFAULT_CLUSTER", real.name)
    with real.client(timeout=PATIENCE_S) as made:
        yield made


def test_a_lazy_client_moves_to_the_test_and_back(either, cluster, client, real, default):
    lazy, named = either.client(lazy=True), either.client(real.name, lazy=True)
    name = either.kind.__name__
    default.kv.put("where/am", "real")
    client.kv.put("where/am", "test")
    cache, hits, shop = either(lazy.cache("where/")), lazy.counter(name), lazy.proxy(Shop)
    session = lazy.session()
    for number in (1, 2):
        assert (cache["am"], either(hits.add(10))) == (b"real", 10 * number)
        either(session.kv.put("session", "real"))
        with redirect(cluster.name):
            late = either.client(lazy=True)
            assert cache["am"] == either(late.kv["where/am"]) == b"test"
            assert either(hits.add()) == either(shop.restock(name, 1)) == number
            assert either(session.kv.incr(f"session/{name}")).value == number
            assert either(named.kv["where/am"]) == b"real"
            either(lazy.close())  # as the lifespan of an application does
        assert either(late.kv["where/am"]) == b"real"
    default.kv.put("where/am", "followed")
    until(lambda: cache["am"] == b"followed")


def test_an_asyncio_client_gets_the_loop_of_each_test(cluster, default):
    lazy = zraft.AsyncClient(lazy=True, timeout=PATIENCE_S)
    for number in (1, 2):
        with redirect(cluster.name):
            assert asyncio.run(lazy.counter("loops").add()) == number


def test_a_connected_client_leaves_the_cluster_of_the_variable_too(
    either, cluster, client, real, default, monkeypatch
):
    monkeypatch.setenv("ZRAFT_CLUSTER", real.name)
    early, key = either.client(), f"early/{either.kind.__name__}"
    either(early.kv.put(key, "real"))
    cache = either(early.cache(key))
    with redirect(cluster.name):
        either(early.kv.put(key, "test"))
        assert cache[""] == client.kv.get(key) == b"test"
    assert os.environ["ZRAFT_CLUSTER"] == real.name
    assert either(early.kv.get(key)) == default.kv.get(key) == b"real"


@pytest.mark.parametrize("is_cleared", [True, False])
def test_a_test_that_changes_the_variables_stays_in_its_cluster(
    either, cluster, client, real, default, is_cleared
):
    early, key = either.client(), f"changed/{either.kind.__name__}/{is_cleared}"
    variables = {} if is_cleared else {"ZRAFT_CLUSTER": real.name}
    with redirect(cluster.name), mock.patch.dict(os.environ, variables, clear=is_cleared):
        either(early.kv.incr(key))
        either(either.client().kv.incr(key))
    assert (client.kv.get(key), default.kv.get(key)) == (b"2", None)


def test_lost_cannot_be_mistaken_for_a_flag(either, cluster):
    made = either.client(cluster.name)
    for lost in made.lock("flag").lost, made.lease(ttl=TTL_S).lost:
        assert not lost.is_set()
        with pytest.raises(TypeError, match="is_set"):
            bool(lost)


def test_a_client_that_one_test_has_connected_moves_to_the_next(either, cluster, real):
    key = f"kept/{either.kind.__name__}"
    with redirect(real.name):
        kept = either.client()
        either(kept.kv.put(key, "first"))
    with redirect(cluster.name):
        assert either(kept.kv.get(key)) is None
    assert either(kept.kv.get(key)) == b"first"


def test_what_a_test_leaves_behind_does_not_reach_the_real_cluster(cluster, default):
    with zraft.Client(lazy=True, timeout=PATIENCE_S) as lazy, lazy.lock("kept", ttl=TTL_S) as kept:
        with redirect(cluster.name):
            job = lazy.election("left").in_background(lambda leader: leader.lost.wait())
            lease = lazy.lease(TTL_S)
            lease.begin()
            until(lambda: job.is_leading)
        until(lambda: not job.is_running)
        lease._id = kept.lease.id  # the ids of two clusters may be equal
        lease.end()
        assert default.lock("kept").holder().token == kept.token


@pytest.mark.parametrize("was_connected", [False, True])
def test_a_step_that_outlasts_its_test_does_not_write_to_the_real_cluster(
    cluster, default, monkeypatch, was_connected
):
    monkeypatch.setattr(jobs, "EXIT_TIMEOUT_S", 0)
    has_begun, is_over = make_event(), make_event()

    def work(leader):
        has_begun.set()
        is_over.wait(PATIENCE_S)
        lazy.kv.put("late", "from a test")

    with zraft.Client(lazy=True, timeout=PATIENCE_S) as lazy:
        if was_connected:
            lazy.noop()
        with redirect(cluster.name):
            job = lazy.election(f"late {was_connected}").in_background(work)
            assert has_begun.wait(PATIENCE_S)
        is_over.set()
        until(lambda: not job.is_running)
        assert lazy.kv.get("late") is None
