"""Ctrl-C, cancellation, closing and eviction never cost a later call."""

import asyncio
import gc
import random
import sys
from itertools import count
from pathlib import Path

import pytest

import zraft
import zraft.client
from zraft.client.net import plain
from zraft.machine.session_ops import WriteOutcome
from zraft.protocol.client import Consistency, Flag

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

LIBRARY = str(Path(zraft.client.__file__).parent)
MAX_SESSIONS = 4


@pytest.fixture(scope="module")
def cluster():
    with zraft.start(nodes=1, settings={"sessions": {"max_sessions": MAX_SESSIONS}}) as started:
        yield started


def is_interrupted(call, step):
    """Raise KeyboardInterrupt in the library, where Python may run a signal handler.

    That is when a function is entered, and when one written in C returns.
    """
    steps = count()

    def profile(frame, event, _):
        is_ours = frame.f_code.co_filename.startswith(LIBRARY)
        is_generator = frame.f_code.co_flags & 0x20  # its closing cannot raise
        if event in {"call", "c_return"} and is_ours and not is_generator and next(steps) == step:
            raise KeyboardInterrupt

    gc.disable()  # Python drops the exception of a finalizer
    sys.setprofile(profile)
    try:
        call()
    except KeyboardInterrupt:
        return True
    finally:
        sys.setprofile(None)
        gc.enable()
    return False


@pytest.mark.parametrize("is_new", [False, pytest.param(True, marks=pytest.mark.thorough)])
def test_an_interrupt_at_any_point_costs_no_later_call(cluster, is_new):
    """A new client is interrupted while it connects and opens its session."""
    client = cluster.client(timeout=20)
    try:
        total = client.once().kv.incr("interrupts").value
        for step in count():
            if is_new:
                client.close()
                client = cluster.client(timeout=20)
            once = client.once()
            if not is_interrupted(lambda once=once: once.kv.incr("other"), step):
                break
            total += 1
            assert once.kv.incr("interrupts").value == total, step
            assert (client.outstanding, client.wait(), once._state.wanted) == (0, [], {}), step
        assert step > 50
    finally:
        client.close()


def test_the_librarys_session_is_replaced_when_others_push_it_out(cluster):
    with cluster.client() as client, cluster.client() as other:
        once = client.once()
        assert once.kv.incr("evicted").value == 1
        first = once.session_id
        for _ in range(MAX_SESSIONS):
            other.session().kv.put("k", "v")
        assert once.kv.incr("evicted").value == 2
        assert once.session_id not in {0, first}


@pytest.mark.parametrize("how", ["close", "error", "async"])
def test_a_client_closes_its_session_however_it_ends(cluster, how):
    async def use_async():
        client = cluster.async_client()
        await client.once().kv.put("k", "v")
        await client.close()

    def use():
        client = cluster.client()
        client.once().kv.put("k", "v")
        if how == "close":
            client.close()
        else:
            with pytest.raises(KeyError), client:
                raise KeyError

    with cluster.client() as client, client.session() as session:
        request_id = session.kv.put("k", "v").request_id
        for _ in range(MAX_SESSIONS + 1):
            asyncio.run(use_async()) if how == "async" else use()
        assert client.resolve(request_id).fate is WriteOutcome.APPLIED


def test_an_asyncio_client_can_be_closed_after_its_loop(cluster):
    client = cluster.async_client()
    asyncio.run(client.once().kv.put("k", "v"))
    asyncio.run(client.close())
    with pytest.raises(zraft.ZraftError, match="closed"):
        asyncio.run(client.kv.get("k"))


def test_a_call_does_not_wait_for_results_that_were_not_collected(cluster):
    with cluster.client() as client:
        submitted = client.submit(b"", Consistency.WRITE, flags=Flag.BARRIER)
        client.kv.put("k", "v")
        assert client.kv.get("k", timeout=20) == b"v"
        assert [finished.request_id for finished in client.wait()] == [submitted]


@pytest.mark.needs("linux")
def test_a_handler_may_call_the_client_in_the_middle_of_a_frame(cluster, monkeypatch):
    """After each call of the kernel, while a large value is on its way there or back."""
    monkeypatch.setattr(plain, "SEND_BUFFER_BYTES", 64 << 10)  # so that a frame takes many sends
    draws = random.Random(1)

    def profile(frame, event, function):
        is_ours = event == "c_return" and frame.f_code.co_filename == plain.__file__
        if is_ours and function.__name__ in {"send", "recv", "poll"} and next(steps) == step:
            client.kv.put("inner", str(step))
            nested.append(step)

    nested = []
    with cluster.client(timeout=30) as client:
        client.kv.put("outer", b"")
        for step in count():
            steps, value = count(), draws.randbytes(400_000)
            sys.setprofile(profile)
            try:
                client.kv.put("outer", value)
                assert client.kv.get("outer") == value
            finally:
                sys.setprofile(None)
            if step not in nested:
                break
            assert client.kv.get("inner") == b"%d" % step
    assert len(nested) > 10
