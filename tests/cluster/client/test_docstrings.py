"""The everyday API explains itself in an editor, and the clients' examples work."""

import ast
import asyncio
import inspect
import re
from contextlib import suppress
from textwrap import dedent

import pytest

import zraft
from examples.inventory import Inventory
from tests.cluster.recipe_fixtures import cluster, shared  # noqa: F401
from zraft.checked import CheckedCluster

# ruff: noqa: F811
OBJECTS = [Inventory]  # for the fixture `shared`

RECIPES = """Client KvClient Lock Election LeaderJob Lease Semaphore ReadWriteLock Counter Party
    Barrier DoubleBarrier Queue""".split()
BLOCKING = [getattr(zraft, name) for name in RECIPES]
ASYNC = [getattr(zraft, f"Async{name}") for name in RECIPES]
CLIENTS = [zraft.Client, zraft.AsyncClient]
TRANSACTIONS = [zraft.Conditions, zraft.Branch]
OTHERS = [zraft.LocalCluster, CheckedCluster, zraft.Ctx, zraft.DatabaseConnection]
LOW_LEVEL = """call subscribe submit wait run_until run_in_background make_event
    sleep""".split()  # of the clients
NEED_A_STATE_MACHINE = {"command", "query", "watch_query"}
SHOWN_ELSEWHERE = {"LeaderJob.stop", "AsyncLeaderJob.stop", "Queue.size", "AsyncQueue.size"}
EXAMPLE = re.compile(r"\A.*\n\n((?:    .*(?:\n|\Z)|\n)+)")
STATED_RESULT = re.compile(r"(?m)^( *)(\S.*)  # (.*)$")


def methods_of(kinds):
    """Return the public methods, each once, however many classes inherit it."""
    found = {
        function.__qualname__: function
        for kind in kinds
        for name, function in inspect.getmembers(kind, inspect.isfunction)
        if not name.startswith("_") and not (kind in CLIENTS and name in LOW_LEVEL)
    }
    return [*found.values()]


def example_of(documented):
    """Return the indented block that follows the summary; empty if there is none."""
    found = EXAMPLE.match(inspect.getdoc(documented))
    return dedent(found[1]) if found else ""


def arguments_of(documented):
    return {*inspect.signature(documented).parameters} - {"self"}


EVERYDAY = [
    zraft.start,
    *CLIENTS,
    type(zraft.command).__call__,
    *methods_of([*BLOCKING, *ASYNC, *TRANSACTIONS, *OTHERS]),
]


def test_each_argument_is_described():
    assert len(EVERYDAY) > 150
    wrong = {}
    for documented in EVERYDAY:
        sections = re.findall(r"Args:\n((?:    .*\n?)+)", inspect.getdoc(documented))
        described = {*re.findall(r"(?m)^    \**(\w+): ", "".join(sections))}
        if difference := described ^ arguments_of(documented):
            wrong[documented.__qualname__] = difference
    assert wrong == {}


def test_each_call_with_arguments_has_an_example_that_compiles():
    classes = [zraft.Replicated, zraft.Database, zraft.Ctx, zraft.ZraftError]
    for documented in [*EVERYDAY, *classes]:
        ast.parse(example_of(documented), documented.__qualname__)
    in_need = [*filter(arguments_of, EVERYDAY), *classes]
    lacking = {documented.__qualname__ for documented in in_need if not example_of(documented)}
    assert lacking <= SHOWN_ELSEWHERE


def as_assertion(line):
    """Turn `call()  # 7` into an assertion, and leave other comments alone."""
    indent, code, comment = line.groups()
    with suppress(SyntaxError, ValueError):
        ast.literal_eval(comment)
        return f"{indent}assert ({code}) == {comment}"
    return line[0]


def compiled_examples(kinds):
    """Yield the examples that need only a client. The guide to queues runs those of queues."""
    for method in methods_of(kinds):
        if method.__name__ == "queue" or method.__module__.endswith(".queues"):
            continue
        if method.__name__ not in NEED_A_STATE_MACHINE and (example := example_of(method)):
            code = STATED_RESULT.sub(as_assertion, example)
            yield compile(code, method.__qualname__, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)


@pytest.mark.cluster
@pytest.mark.thorough
def test_the_examples_of_the_blocking_client_run(cluster):
    with cluster.client(timeout=60) as client:
        for code in compiled_examples([*BLOCKING, *TRANSACTIONS]):
            with client.kv.txn() as t:
                t.then.delete_prefix("")
            with client.kv.txn() as t:
                exec(code, {"client": client, "t": t, "zraft": zraft, "Inventory": Inventory})


@pytest.mark.cluster
@pytest.mark.slow
def test_the_examples_of_the_asyncio_client_run(cluster):
    async def run():
        async with cluster.async_client(timeout=60) as client:
            for code in compiled_examples(ASYNC):
                async with client.kv.txn() as t:
                    t.then.delete_prefix("")
                await eval(code, {"client": client, "zraft": zraft, "Inventory": Inventory})

    asyncio.run(run())
