"""A signal handler's exception can skip the `__exit__` of a lock."""

import ast
import dis
import re
import sys
from contextlib import suppress
from itertools import count
from pathlib import Path
from types import CodeType

import pytest

import zraft
from tests.cluster.harness import live_cluster
from zraft.client.net.threads import Mutex, Process


def interrupts(call):
    """Repeat a call, and raise after each lock that it takes in turn. Yield after each time."""
    for point in count():
        points = count()

        def profile(_frame, event, function, point=point, points=points):
            is_lock = event == "c_return" and hasattr(function.__self__, "_is_owned")
            if is_lock and function.__name__ in {"__enter__", "acquire"} and next(points) == point:
                raise KeyboardInterrupt

        with suppress(KeyboardInterrupt):
            try:
                sys.setprofile(profile)
                call()
            finally:
                sys.setprofile(None)
            return
        yield


def test_an_interrupted_inner_block_leaves_the_mutex_to_the_outer_one():
    mutex = Mutex()

    def inner():
        with mutex:
            pass

    with mutex:
        assert [mutex._is_owned() for _ in interrupts(inner)] == [True]
    assert not mutex._is_owned()


@pytest.mark.cluster
@pytest.mark.thorough
def test_no_interrupt_leaves_a_mutex_of_the_client_held():
    with live_cluster(1) as live, zraft.Client(live.cluster.name, environ=live.environ) as client:
        names = map(str, count())
        revision = client.kv.put("key", "").revision

        def take_a_lock():
            with client.lock(next(names)):
                pass

        take_a_lock()  # starts the client's thread; an interrupt of that start leaves its sockets
        for call in (
            lambda: client.kv.get("key"),
            lambda: next(client.kv.watch("key", from_revision=revision)),
            take_a_lock,
        ):
            mutexes = client._driver.mutex, Process.lock
            held = {mutex._is_owned() for _ in interrupts(call) for mutex in mutexes}
            assert held == {False}


def unguarded_jumps(code):
    """Yield the lines of the jumps at which handlers run, but which no `with` or `try` covers."""
    bytecode = dis.Bytecode(code)
    for one in bytecode:
        is_guarded = any(part.start <= one.offset < part.end for part in bytecode.exception_entries)
        if one.opname == "JUMP_BACKWARD" and not is_guarded:
            yield one.positions.lineno
    for inner in code.co_consts:
        if isinstance(inner, CodeType) and inner.co_name != "<genexpr>":
            yield from unguarded_jumps(inner)


@pytest.mark.thorough
def test_no_loop_under_a_mutex_can_skip_its_release():
    root, blocks, found = Path(zraft.__file__).parent, 0, []
    for path in [*root.glob("client/**/*.py"), *root.glob("sqlite/**/*.py")]:
        tree = ast.parse(path.read_text())
        lines = set(unguarded_jumps(compile(tree, path, "exec")))
        for block in (node for node in ast.walk(tree) if isinstance(node, ast.With)):
            if re.search(r"(mutex|lock|guard)$", ast.unparse(block.items[0])):
                blocks += 1
                found += [(path.name, n) for n in lines if block.lineno < n <= block.end_lineno]
    assert (blocks > 20, found) == (True, [])
