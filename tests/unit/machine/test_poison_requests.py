"""No request takes a cluster down: what a user's command or query raises is its result."""

import asyncio
import json
import signal
import sys
from contextlib import suppress
from functools import partial

import pytest

import zraft
from tests.support.objects import Logged
from tests.support.server_bench import ServerBench
from zraft.core.model import Command, Settings
from zraft.machine import apply
from zraft.machine.apply import describe_error
from zraft.machine.limits import QueryTimer
from zraft.machine.objects.calls import decode_result, encode_call
from zraft.machine.objects.machine import ObjectMachine
from zraft.protocol.client import Code, Consistency
from zraft.protocol.wire import MAX_RESULT_BYTES


class Unprintable(zraft.CommandError):
    def __str__(self):
        return sys.exit(1)


def endless():
    while True:
        with suppress(Exception):  # a query's own handler must not keep it alive
            sum(range(1000))


def depth_reached():
    try:
        return 1 + depth_reached()
    except RecursionError:
        return 0


def below(frames, function):
    """Call a function further down the stack, through Python and C alike."""
    return max(map(below, [frames - 1], [function])) if frames else function()


def throw(error):
    raise error


POISON = {
    "deep text": lambda: json.loads("[" * 200_000),
    "endless recursion": lambda: below(10**9, None),
    "exit": lambda: sys.exit(0),
    "interrupt": partial(throw, KeyboardInterrupt),
    "cancelled": partial(throw, asyncio.CancelledError),
    "group": lambda: throw(BaseExceptionGroup("both", [SystemExit()])),
    "unprintable": partial(throw, Unprintable),
    "huge text": lambda: throw(zraft.CommandError("x" * (5 << 20))),
    "low limit": lambda: sys.setrecursionlimit(sys.getrecursionlimit() // 2) or 1 / 0,
}
OTHERS = {"memory": partial(throw, MemoryError), "endless loop": endless, "depth": depth_reached}


class Risky(zraft.Replicated):
    calls: int = 0

    @zraft.command
    def run(self, name: str) -> int:
        self.calls += 1
        return (POISON | OTHERS)[name]()

    @zraft.query
    def ask(self, name: str) -> int:
        return (POISON | OTHERS)[name]() if name else self.calls


class Plain:
    def apply(self, ctx, command):
        return b"%d" % (POISON | OTHERS)[command.decode()]()

    query = apply

    def snapshot(self):
        return ()

    def restore(self, chunks):
        pass

    def digest(self):
        return None


def request(kind, method, name):
    return encode_call(kind, getattr(kind, method), name) if kind is Risky else name.encode()


def is_failure(kind, code, result):
    return len(result) <= MAX_RESULT_BYTES and (code != Code.OK or result[:2] == b"\x92\x01")


@pytest.mark.parametrize("level", [1, 5])
@pytest.mark.parametrize("kind", [Risky, Plain])
@pytest.mark.parametrize("name", [*POISON, "memory"])
def test_a_query_fails_alone_at_every_level(name, kind, level):
    logged, limit = Logged(kind, level), sys.getrecursionlimit()
    assert is_failure(kind, *logged.replica.query(request(kind, "ask", name)))
    assert all(describe_error(error).encode() for error in logged.bugs)
    assert sys.getrecursionlimit() == limit


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Risky, Plain])
@pytest.mark.parametrize("name", POISON)
def test_from_level_5_a_command_fails_alone_and_replays(name, kind):
    logged = Logged(kind)
    assert is_failure(kind, *logged.append(Command(request(kind, "run", name)))[2:4])
    assert logged.replayed().digest() == logged.replica.digest()
    assert all(describe_error(error).encode() for error in logged.bugs)
    assert kind is Plain or logged.proxy.ask("") == 0, "it is undone"


def test_the_caller_gets_recursion_error_but_does_not_exit():
    risky = Logged(Risky).proxy
    with pytest.raises(RecursionError):
        risky.run("deep text")
    with pytest.raises(zraft.CommandError, match="has a bug: run raised SystemExit"):
        risky.run("exit")


@pytest.mark.parametrize("kind", [Risky, Plain])
@pytest.mark.parametrize(
    ("name", "level", "error"),
    [("deep text", 4, RecursionError), ("exit", 4, SystemExit), ("memory", 5, MemoryError)],
)
def test_what_is_no_result_still_stops_the_node(name, level, error, kind):
    with pytest.raises(error):
        Logged(kind, level).append(Command(request(kind, "run", name)))


@pytest.mark.parametrize("kind", [Risky, Plain])
def test_the_depth_counts_from_the_command_however_the_node_got_there(kind):
    logged, command = Logged(kind), Command(request(kind, "run", "depth"))
    results = {below(n, lambda: logged.append(command).result) for n in (0, 1, 7, 150) * 5}
    logged.replica = logged.restored()
    assert results == {logged.append(command).result}
    assert below(100, lambda: logged.replayed().digest()) == logged.replica.digest()
    if kind is Risky:
        assert 0 <= logged.proxy.run("depth") - sys.getrecursionlimit() < 20


@pytest.mark.parametrize("kind", [Risky, Plain])
def test_a_query_that_never_returns_is_interrupted(kind, monkeypatch):
    timer, handler = QueryTimer(), signal.getsignal(signal.SIGVTALRM)
    monkeypatch.setattr(apply, "query_timer", timer)
    timer.enable(0.02)
    try:
        logged = Logged(kind)
        logged.replica.wall_time_ns = lambda: 0
        answers = {logged.replica.query(request(kind, "ask", "endless loop")) for _ in range(3)}
        logged.replica.wall_time_ns = lambda: 59_999_000_000
        answers.add(logged.replica.query(request(kind, "ask", "endless loop")))
        assert len(logged.bugs) == 1, "the client's repetitions do not run again"
        logged.replica.wall_time_ns = lambda: 60_000_000_000  # and no entry has come
        answers.add(logged.replica.query(request(kind, "ask", "endless loop")))
        assert len(logged.bugs) == 2
    finally:
        signal.signal(signal.SIGVTALRM, handler)
    ((code, text),) = answers
    assert code == Code.INVALID
    assert text.endswith(b"interrupted: a query may use 0.02 s of processor time")
    assert signal.getitimer(signal.ITIMER_VIRTUAL) == (0, 0)


@pytest.mark.parametrize("name", ["deep text", "exit"])
def test_a_state_that_overflows_its_snapshot_ends_only_the_snapshot(name):
    kind = type("Deep", (Plain,), {"snapshot": lambda _: POISON[name]()})
    with pytest.raises(zraft.ZraftError, match=r"snapshot\(\) failed"):
        Logged(kind).replica.snapshot()


@pytest.mark.parametrize("node", [1, 2, 3])
@pytest.mark.parametrize("machine", [partial(ObjectMachine, Risky), Plain])
def test_the_first_command_of_a_new_cluster_waits_for_level_5(machine, node):
    kind = Plain if machine is Plain else Risky
    bench = ServerBench(3, machine=machine, settings=Settings(level=5))
    sent = bench.request(node, request(kind, "run", "exit"))
    bench.run_for(1_000)
    assert b"raised SystemExit" in bench.only_answer(sent).body


def test_a_new_cluster_does_not_wait_for_a_member_that_is_down():
    bench = ServerBench(3, machine=partial(ObjectMachine, Risky), settings=Settings(level=5))
    bench.down.add(3)
    bench.run_for(1_500)  # an election, and the second for which any start waits
    sent = bench.request(1, request(Risky, "run", "depth"))
    bench.run_for(10)
    assert (bench.only_answer(sent).code, bench.servers[1].replica.level.number) == (Code.OK, 1)


def test_the_first_query_of_a_new_cluster_waits_for_it_too():
    class Pair(zraft.Replicated):
        @zraft.query
        def pair(self) -> list[float]:
            return 1, 2

    bench = ServerBench(3, machine=partial(ObjectMachine, Pair), settings=Settings(level=5))
    body = encode_call(Pair, Pair.pair)
    sent = [bench.request(n, body, consistency=Consistency.LINEARIZABLE) for n in bench.ids]
    bench.run_for(1_000)
    assert [decode_result(Pair, Pair.pair, bench.only_answer(s).body) for s in sent] == [(1, 2)] * 3
