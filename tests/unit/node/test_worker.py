"""The node's side of the worker: which queries it interrupts, and which workers it trusts."""

import gc
import importlib
import os
import signal
import sys
import weakref
from contextlib import closing, nullcontext, suppress

import pytest

from tests.support import shops
from tests.support.databases import Sql
from zraft import clock
from zraft.machine.apply import LONG_QUERY
from zraft.machine.base import CommandError, Ctx
from zraft.machine.build import Build
from zraft.machine.database.machine import DatabaseMachine
from zraft.machine.interruptions import QueryTimeout
from zraft.machine.objects.calls import decode_result, encode_call
from zraft.machine.objects.classes import newest_methods
from zraft.node.worker import trial
from zraft.node.worker.channel import Channel
from zraft.node.worker.handle import WorkerHandle
from zraft.system import search_path
from zraft.transport.poller import Poller

ENDLESS = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i FROM n)"
COUNT = encode_call(Sql, newest_methods(Sql)["count"])


@pytest.fixture(autouse=True)
def _restore_the_timer():
    """The test runner's own timeout may use it."""
    handler, timer = signal.getsignal(signal.SIGALRM), signal.setitimer(signal.ITIMER_REAL, 0)
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    yield
    signal.signal(signal.SIGALRM, handler)
    signal.setitimer(signal.ITIMER_REAL, *timer)


@pytest.fixture
def call(tmp_path):
    machine = DatabaseMachine(Sql)
    machine.open(tmp_path)
    version = machine.describe(1, with_schema=True)
    machine.migrate(version, Ctx(1, 1, 1))
    machine.raise_version(version, Ctx(1, 1, 1))
    machine.commit(1, b"")
    machine.attempt = trial.Trial().run

    def call(name, *arguments):
        method = newest_methods(Sql)[name]
        run = machine.apply if method.writes else machine.query
        return decode_result(Sql, method, run(Ctx(2, 1, 1), encode_call(Sql, method, *arguments)))

    with closing(machine):
        yield call


def tick(count=1):
    for _ in range(count):
        signal.raise_signal(signal.SIGALRM)  # an interruption strikes at the loop's next turn


@pytest.mark.slow
@pytest.mark.parametrize("columns", ["count(*)", "i", "max(random())", "max(date(i))"])
def test_a_long_query_is_interrupted_and_leaves_the_open_group_alone(call, columns):
    call("add", "kept")
    with pytest.raises(CommandError, match=LONG_QUERY):
        call("ask", f"{ENDLESS} SELECT {columns} FROM n")
    assert (call("add", "next"), call("count")) == (2, 2)


@pytest.mark.needs("linux")
def test_a_query_that_takes_much_memory_is_interrupted_early(call, monkeypatch):
    monkeypatch.setattr(trial, "MAX_TICKS", 10**9)
    monkeypatch.setattr(trial, "MAX_NS", 10**18)
    with pytest.raises(CommandError, match=LONG_QUERY):
        call("ask", f"{ENDLESS} SELECT zeroblob(50000) FROM n LIMIT 8000")


def test_a_query_that_catches_the_interruption_is_long_all_the_same(monkeypatch):
    def query(ticks, _call):
        try:
            tick(ticks)
        except QueryTimeout:
            return b"half"
        return b"whole"

    monkeypatch.setattr(trial, "TICK_S", 1000)
    monkeypatch.setattr(trial, "MAX_NS", 10**18)
    run = trial.Trial().run
    with pytest.raises(CommandError, match=LONG_QUERY):
        run(query, trial.MAX_TICKS, b"")
    tick(trial.MAX_TICKS)
    assert run(query, trial.MAX_TICKS - 1, b"") == b"whole"


@pytest.mark.parametrize(
    ("step", "is_long"),
    [((60, 60, 0), True), ((60, 1, 1), True), ((60, 1, 0), False)],
    ids=["computes", "blocks", "is not scheduled"],
)
def test_long_calls_into_c_count_although_their_ticks_come_as_one(monkeypatch, step, is_long):
    wall_ms, cpu_ms, blocks = step
    steps = 0

    def query(_ctx, _call):
        nonlocal steps
        for _ in range(2):
            steps += 1
            tick()
        return b"whole"

    monkeypatch.setattr(trial, "TICK_S", 1000)
    monkeypatch.setattr(clock, "monotonic_ns", lambda: steps * wall_ms * 10**6)
    monkeypatch.setattr(clock, "thread_time_ns", lambda: steps * cpu_ms * 10**6)
    monkeypatch.setattr(clock, "thread_usage", lambda: (steps * cpu_ms * 10**6, steps * blocks))
    with pytest.raises(CommandError, match=LONG_QUERY) if is_long else nullcontext():
        trial.Trial().run(query, None, b"")


def test_a_query_that_tries_again_after_any_exception_is_left_to_end(monkeypatch):
    attempts = []

    def query(_ctx, _call):
        while len(attempts) < 100:
            attempts.append(None)
            with suppress(BaseException):
                tick(2 * trial.MAX_TICKS)
                break

    monkeypatch.setattr(trial, "TICK_S", 1000)
    with pytest.raises(CommandError, match=LONG_QUERY):
        trial.Trial().run(query, None, b"")
    assert len(attempts) == trial.MAX_INTERRUPTS + 1


@pytest.mark.parametrize("is_short_in_worker", [False, True])
def test_a_method_that_keeps_overrunning_gets_no_trial(monkeypatch, is_short_in_worker):
    def query(_ctx, _call):
        runs.append(None)
        exec("for _ in range(30): signal.raise_signal(signal.SIGALRM)")  # like a library
        return b"whole"

    runs = []
    monkeypatch.setattr(trial, "TICK_S", 1000)
    attempts = trial.Trial()
    now_ns = 0
    monkeypatch.setattr(trial.clock, "monotonic_ns", lambda: now_ns)
    for _ in range(2):
        assert attempts.run(lambda *_: b"short", None, COUNT) == b"short"
        assert attempts.run(query, None, COUNT) == b"whole"
    now_ns = trial.MEMORY_NS - 1
    attempts.record_run(COUNT, trial.MAX_NS - is_short_in_worker)
    with pytest.raises(CommandError, match=LONG_QUERY):
        attempts.run(query, None, COUNT)
    now_ns += 1
    with nullcontext() if is_short_in_worker else pytest.raises(CommandError, match=LONG_QUERY):
        attempts.run(query, None, COUNT)
    assert len(runs) == 2 + is_short_in_worker
    assert attempts.run(query, None, encode_call(Sql, newest_methods(Sql)["ask"], "")) == b"whole"


def test_no_finalizer_and_no_callback_of_the_collector_is_interrupted(monkeypatch):
    ended = []

    def clean_up(*_):
        tick(trial.MAX_TICKS)
        ended.append(None)

    class Garbage:
        def __del__(self):
            clean_up()

    def query(_ctx, _call):
        weakref.finalize(Garbage(), clean_up)
        gc.callbacks.append(clean_up)
        gc.collect(0)
        gc.callbacks.remove(clean_up)
        return len(ended)

    monkeypatch.setattr(trial, "TICK_S", 1000)
    assert trial.Trial().run(query, None, b"") >= 4


@pytest.mark.parametrize("user", ["module", "command", "query"])
def test_trials_end_once_the_users_code_uses_the_signal(user):
    def on_alarm(*_):
        raise TimeoutError

    def guarded(_ctx, _call):
        before = signal.signal(signal.SIGALRM, on_alarm)
        signal.alarm(1000)
        signal.alarm(0)
        signal.signal(signal.SIGALRM, before)

    def timer(_ctx, _call):
        return signal.getitimer(signal.ITIMER_REAL)

    reports = []
    if user == "module":
        signal.signal(signal.SIGALRM, on_alarm)
    run = trial.Trial(lambda: reports.append(None)).run
    if user == "command":
        signal.signal(signal.SIGALRM, on_alarm)
    if user == "query":
        run(guarded, None, b"")
    assert run(timer, None, b"") == (0, 0)
    assert reports
    assert (signal.getsignal(signal.SIGALRM) is on_alarm) == (user != "query")


def test_an_import_is_never_interrupted(tmp_path, monkeypatch):
    source = "import signal\nfor _ in range(99): signal.raise_signal(signal.SIGALRM)"
    (tmp_path / "slow_import.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)

    def query(_ctx, _call):
        importlib.import_module("slow_import")
        tick()

    with pytest.raises(CommandError, match=LONG_QUERY):
        trial.Trial().run(query, None, b"")
    assert sys.modules.pop("slow_import")


@pytest.mark.ci_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "reason"),
    [
        (
            shops.source(),
            "module edited has other source code",
        ),
        ("raise OSError('the port is in use')", "the port is in use"),
        ("import os; os._exit(3)", "it ended with exit code 3 while it started"),
    ],
)
def test_a_worker_that_did_not_load_the_nodes_build_is_not_used(
    tmp_path, monkeypatch, source, reason
):
    (tmp_path / "edited.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    events, poller, descriptors = [], Poller(sweep_ms=1000), os.listdir("/dev/fd")
    handle = WorkerHandle(
        {"Shop": "edited:Shop"},
        Build({"module edited": "#older"}),
        poller,
        lambda event, **fields: events.append((event, fields)),
    )
    with closing(handle):
        while not events:
            assert poller.wait(60_000)
            handle.receive()
        ((event, fields),) = events
        assert (event, handle.is_missing, handle.is_idle) == ("worker.missing", True, False)
        assert reason in fields["reason"]
    assert len(os.listdir("/dev/fd")) <= len(descriptors)


@pytest.mark.slow
def test_a_worker_finds_a_class_that_is_not_installed(tmp_path, monkeypatch):
    (tmp_path / "local_shop.py").write_text(shops.source())
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setattr(search_path, "added", set())
    search_path.search_in(str(tmp_path))
    events, poller = [], Poller(sweep_ms=1000)
    handle = WorkerHandle(
        {"Shop": "local_shop:Shop"},
        Build({}),
        poller,
        lambda event, **_: events.append(event),
        directory=str(tmp_path),
    )
    with closing(handle):
        while not events:
            assert poller.wait(60_000)
            handle.receive()
    assert events == ["worker.started"]


@pytest.mark.slow
def test_queries_do_not_wait_for_a_worker_whose_import_hangs(tmp_path, monkeypatch):
    gate = tmp_path / "gate"
    os.mkfifo(gate)
    (tmp_path / "stuck.py").write_text(shops.source(f"open({str(gate)!r}).close()"))
    monkeypatch.syspath_prepend(tmp_path)
    events, poller = [], Poller(sweep_ms=1000)
    handle = WorkerHandle(
        {"Shop": "stuck:Shop"}, Build({}), poller, lambda event, **_: events.append(event)
    )
    with closing(handle):
        handle.receive()
        assert not handle.is_missing
        later_ms = clock.now_ms() + 60_000
        monkeypatch.setattr(clock, "now_ms", lambda: later_ms)
        handle.receive()
        assert (handle.is_missing, events) == (True, ["worker.missing"])
        gate.write_text("")
        while not handle.is_idle:
            assert poller.wait(60_000)
            handle.receive()
        assert (handle.is_missing, events) == (False, ["worker.missing", "worker.started"])


@pytest.mark.slow
def test_an_idle_worker_is_not_read_and_yet_its_end_is_noticed(monkeypatch):
    events, poller = {}, Poller(sweep_ms=1000)
    handle = WorkerHandle(
        {}, Build({}), poller, lambda event, **fields: events.update({event: fields})
    )
    with closing(handle):
        while not handle.is_idle:
            assert poller.wait(60_000)
            handle.receive()
        with monkeypatch.context() as patch:
            patch.setattr(Channel, "receive", lambda _: pytest.fail("a turn has read the socket"))
            assert not poller.wait(0)
            handle.receive()
        os.kill(events["worker.started"]["child_pid"], signal.SIGKILL)
        assert poller.wait(60_000)
        handle.receive()
        assert events["worker.ended"]["reason"] == "signal 9"


@pytest.mark.slow
def test_a_worker_that_keeps_ending_is_replaced_with_a_backoff(monkeypatch):
    def kill_after(life_ms):
        nonlocal now_ms
        while not handle.is_idle:
            assert poller.wait(60_000)
            handle.receive()
        now_ms += life_ms
        os.kill(events["worker.started"]["child_pid"], signal.SIGKILL)
        assert poller.wait(60_000)
        handle.receive()
        ended_ms = now_ms
        while handle.is_missing:
            assert "keeps ending (signal 9)" in events["worker.missing"]["reason"]
            now_ms += 500
            handle.receive()
        return now_ms - ended_ms

    events, poller, now_ms = {}, Poller(sweep_ms=1000), clock.now_ms()
    monkeypatch.setattr(clock, "now_ms", lambda: now_ms)
    handle = WorkerHandle(
        {}, Build({}), poller, lambda event, **fields: events.update({event: fields})
    )
    with closing(handle):
        assert [*map(kill_after, [0, 0, 0, 60_000])] == [0, 1000, 2000, 0]


@pytest.mark.parametrize("is_known", [False, True], ids=["first change", "later change"])
@pytest.mark.parametrize(
    ("changing_ticks", "is_interrupted"),
    [([0], True), (range(50), False), ([0, 5, 15], False)],
    ids=["counts its calls", "fills a cache", "fills it in steps"],
)
def test_a_query_is_not_interrupted_while_it_changes_a_variable(
    monkeypatch, is_known, changing_ticks, is_interrupted
):
    changes = []

    def query(changing_ticks, _call):
        for number in range(50):
            if number in changing_ticks:
                changes.append(number)
            tick()

    def find_change():
        has_changed = bool(changes)
        changes.clear()
        return has_changed

    monkeypatch.setattr(trial, "TICK_S", 1000)
    monkeypatch.setattr(trial, "MAX_NS", 10**18)
    run = trial.Trial(find_change=find_change).run
    if is_known:
        with pytest.raises(CommandError, match=LONG_QUERY):
            run(query, [0], b"")
    with pytest.raises(CommandError, match=LONG_QUERY) if is_interrupted else nullcontext():
        run(query, changing_ticks, COUNT)
    with pytest.raises(CommandError, match=LONG_QUERY):  # its next run gets inner turns
        run(query, changing_ticks, COUNT)
