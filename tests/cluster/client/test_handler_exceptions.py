"""Whatever a signal handler raises, and wherever: it arrives, and no write is damaged."""

import asyncio
import errno
import gc
import inspect
import random
import sys
from contextlib import closing, contextmanager
from functools import partial

import pytest
import zmq

import zraft
from tests.cluster.harness import live_cluster
from zraft.client.net import dealer, plain
from zraft.protocol.client import Consistency, Flag

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.slow,
    # An interrupted constructor leaves its file or socket to the collector.
    pytest.mark.filterwarnings("ignore::ResourceWarning"),
]

BUFFER_BYTES, LARGE_BYTES = 16 << 10, 150_000
ERRORS = (
    KeyboardInterrupt,
    partial(TimeoutError, "the work took too long"),
    partial(BlockingIOError, errno.EAGAIN, "as from a full buffer"),
    partial(ConnectionError, errno.ECONNRESET, "as from a dead node"),
    partial(TypeError, "as for a wrong argument"),
)


@pytest.fixture(scope="module", params=["ipc", "tcp"])
def cluster(request):
    """On Linux, a blocking client has a plain socket for the first, and libzmq for the second."""
    with live_cluster(1, transport=request.param) as live:
        yield {"cluster": live.cluster.name, "environ": live.environ, "timeout": 60}


@pytest.fixture(autouse=True)
def _small_buffers(monkeypatch):
    monkeypatch.setattr(plain, "SEND_BUFFER_BYTES", BUFFER_BYTES)
    monkeypatch.setattr(plain, "READ_BYTES", BUFFER_BYTES)
    monkeypatch.setitem(dealer._OPTIONS, zmq.SNDBUF, 4 * BUFFER_BYTES)
    yield
    gc.collect()


class Handler:
    """Raises where Python may run a signal handler: at a function's start, and after a C call."""

    def __init__(self, error=None, point=None, within=("zraft", "zmq")):
        self.error, self.points, self.where = error, 0, None
        self._point, self._within = point, within

    def __call__(self, frame, event, _):
        code = frame.f_code
        can_raise = not code.co_flags & inspect.CO_GENERATOR and code.co_name != "__del__"
        is_within = frame.f_globals.get("__name__", "").startswith(self._within)
        if event in {"call", "c_return"} and is_within and can_raise:
            self.points += 1
            if self.points - 1 == self._point:
                self.where = f"{self.error!r} at {code.co_filename}:{frame.f_lineno}"
                raise self.error

    @contextmanager
    def armed(self):
        gc.disable()  # Python drops the exception of a finalizer
        try:
            sys.setprofile(self)
            yield
        finally:
            sys.setprofile(None)
            gc.enable()

    def run(self, call):
        """Return whether the call has returned. It must not if the handler has raised."""
        try:
            with self.armed():
                call()
        except (KeyboardInterrupt, OSError, TypeError, zraft.DecodeError) as caught:
            # msgpack's own TypeError means a malformed reply, so that one arrives as the cause.
            while isinstance(caught, zraft.DecodeError):
                caught = caught.__context__
            if caught is not self.error:
                raise
            return False
        assert self.where is None, f"{self.where} has vanished"
        return True


class Calls:
    """Makes small and large calls, and remembers what each key may hold afterwards."""

    def __init__(self, client, prefix):
        self.kv, self.draws, self.allowed = client.kv, random.Random(1), {}
        self._prefix, self._large = prefix, self.draws.randbytes(LARGE_BYTES)
        self.kv.put("large", self._large)

    def _write(self, handler, call, value):
        key = f"{self._prefix}/{len(self.allowed)}"
        has_returned = handler.run(partial(call, key))
        self.allowed[key] = (value,) if has_returned else (value, None)

    def incr(self, handler):
        self._write(handler, self.kv.incr, b"1")

    def put(self, handler):
        self._write(handler, lambda key: self.kv.put(key, self._large), self._large)

    def get(self, handler):
        values = []
        handler.run(lambda: values.append(self.kv.get("large")))
        assert values in ([], [self._large])

    def damaged_keys(self):
        return [key for key, values in self.allowed.items() if self.kv.get(key) not in values]


def points_of(call, **options):
    counter = Handler(**options)
    call(counter)
    return counter.points


@pytest.mark.thorough
@pytest.mark.parametrize("once", [False, True])
def test_an_exception_at_any_point_arrives_and_damages_no_write(cluster, once):
    with zraft.Client(**cluster, once=once) as client:
        calls, raised = Calls(client, f"any/{once}"), 0
        for call, rounds in (calls.incr, 500), (calls.put, 150), (calls.get, 150):
            points = min(points_of(call) for _ in range(3))
            for _ in range(rounds):
                handler = Handler(calls.draws.choice(ERRORS)(), calls.draws.randrange(points))
                call(handler)
                raised += handler.where is not None
                calls.incr(Handler())
        assert raised > 700
        assert calls.damaged_keys() == []


@pytest.mark.ci_cases(1)
def test_each_exception_at_each_point_of_a_connection_damages_no_write(cluster):
    within = plain.__name__, dealer.__name__, "zmq"
    with zraft.Client(**cluster) as client:
        calls = Calls(client, "each")
        for call in calls.incr, calls.put:
            for point in range(points_of(call, within=within)):
                for error in ERRORS:
                    call(Handler(error(), point, within))
                    calls.incr(Handler())
        assert calls.damaged_keys() == []


@pytest.mark.thorough
def test_a_client_that_is_interrupted_while_it_connects_works_and_closes(cluster):
    within, draws = ("zraft.client.net", "zraft.transport", "zmq"), random.Random(1)

    def first_call(handler):  # its exception keeps all frames alive beyond the client's end
        with zraft.Client(**cluster) as client:
            handler.run(partial(client.kv.get, "missing"))
            assert client.kv.get("missing") is None

    for point in range(points_of(first_call, within=within)):
        first_call(Handler(draws.choice(ERRORS)(), point, within))


@pytest.mark.thorough
def test_an_interrupted_repair_loses_no_other_request(cluster):
    def repair(handler):
        waiting = [client.submit(b"", Consistency.WRITE, flags=Flag.BARRIER) for _ in range(2)]
        handler.run(client._driver._repair)
        while waiting:
            ended = client.wait()
            assert ended, handler.where
            for one in ended:
                waiting.remove(one.request_id)

    with zraft.Client(**cluster) as client:
        client.noop()
        for point in range(points_of(repair)):
            repair(Handler(TimeoutError("a timer that repeats"), point))


def test_a_second_exception_during_the_repair_damages_no_write(cluster, monkeypatch):
    def second_signal(*_):
        raise error

    within, error = (plain.__name__, dealer.__name__), TimeoutError("a timer that repeats")
    with zraft.Client(**cluster) as client:
        calls = Calls(client, "twice")
        for point in range(points_of(calls.put, within=within)):
            with monkeypatch.context() as patch:
                patch.setattr(client._driver, "_repair", second_signal)
                calls.put(Handler(error, point, within))
            calls.put(Handler())
        assert calls.damaged_keys() == []


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("once", [False, True])
def test_an_exception_in_an_event_loop_costs_no_later_call(cluster, once):
    """The loop only logs the exception of a callback, and that call may never learn its outcome."""
    draws, keys = random.Random(1), []

    def incr(handler):
        keys.append(f"loop/{once}/{len(keys)}")
        task = loop.create_task(client.kv.incr(keys[-1]))
        task.add_done_callback(lambda _: loop.stop())
        with handler.armed():
            while not (task.done() or handler.where):
                loop.run_forever()
        task.cancel()
        while not task.done():
            loop.run_forever()
        return task.cancelled() or task.exception()

    with closing(asyncio.new_event_loop()) as loop:
        client = zraft.AsyncClient(**cluster, once=once)
        loop.set_exception_handler(lambda *_: loop.stop())
        for point in range(min(points_of(incr) for _ in range(3))):
            incr(Handler(draws.choice(ERRORS[1:])(), point))
            assert not incr(Handler())
        loop.run_until_complete(client.close())
    with zraft.Client(**cluster) as reader:
        assert {reader.kv.get(key) for key in keys} == {None, b"1"}
