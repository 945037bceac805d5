"""The parts that measure the processor time and memory of commands, mostly on large inputs."""

import json
import random
import shlex
from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any

from scripts.benchmarks import cpu
from scripts.benchmarks.cluster_load import ClusterLoad
from scripts.benchmarks.compare.rounds import Plan, Result
from scripts.benchmarks.compare.shell import usage
from scripts.benchmarks.place import NAME, open_cluster
from tests.cluster.harness import STEADY
from zraft import Client

COUNTS = (20_000, 200_000)  # of operations
TRACE_MB = (10, 100)
CLIENTS = 10
OPERATIONS_PER_KEY = 200
EDN_LINE = "{:process %s, :type :%s, :f :%s, :value [%s %s]}\n"
LOG_LINE = "INFO jepsen.util - %s :%s :%s [%s %s]\n"


def logs(plan: Plan) -> Result:
    """The commands that read the logs of five nodes, which have traced every message of a load."""
    lines = ["logs tail", "logs tail -e election.won", "logs tail --where 'term == 99'"]
    lines += ["logs wait request.taken --since 1d", "dashboard export page.html"]
    commands, result = {f"`{line}`": line for line in lines}, Result()
    settings = {**STEADY, "logging": {"trace": "full", "rotate_files": 100}}
    with (
        open_cluster(plan.place, 5, settings=settings),
        Client(NAME, environ=plan.place.environ(), once=False) as client,
        ClusterLoad(NAME, environ=plan.place.environ()) as load,
    ):
        commands["`trace` of the oldest request"] = f"trace {client.kv.put('k', 'v').request_id}"
        traces = partial(plan.place.data.rglob, "trace.jsonl*")
        for size_mb in map(plan.scaled, TRACE_MB):
            while sum(path.stat().st_size for path in traces()) < size_mb * 1e6:
                load.put(count=200, outstanding=8, size_bytes=100)
            _add(plan, result, f"{size_mb:,} MB of traces", commands)
    return result


def checker(plan: Plan) -> Result:
    """`zraft check file` on one history in three formats."""
    formats = {"zraft's": "own.jsonl", "Jepsen's EDN": "history.edn", "Jepsen's log": "jepsen.log"}
    own, edn, log = (plan.place.data / file for file in formats.values())
    commands, result = {name: f"check file {file}" for name, file in formats.items()}, Result()
    for count in map(plan.scaled, COUNTS):
        history = [*_history(count)]
        own.write_text("".join(json.dumps(operation) + "\n" for operation in history))
        events = [event[1:] for event in sorted(_jepsen_events(history))]
        edn.write_text("".join(EDN_LINE % event for event in events))
        log.write_text("".join(LOG_LINE % event for event in events))
        _add(plan, result, f"{count:,} operations", commands)
    return result


def simulator(plan: Plan) -> Result:
    """The simulator's speed with all checks on, beside that of a plain loop."""
    result, column = Result(), "per second of one core"
    cpu.measure_round()
    for _ in range(plan.rounds):
        with plan.timed("simulated events"):
            found = cpu.measure_round()
        result.add("simulated events", column, found.events_per_s)
        result.add("additions of a plain loop", column, found.additions_per_s)
    return result


def _add(plan: Plan, result: Result, size: str, commands: Mapping[str, str]) -> None:
    for _ in range(plan.rounds):
        for row, line in commands.items():
            cpu_s, peak_mb = usage(plan.place, shlex.split(line))
            result.add(row, f"{size}: CPU, s", cpu_s)
            result.add(row, f"{size}: peak, MB", peak_mb)


def _history(count: int) -> Iterator[dict[str, Any]]:
    """Yield overlapping reads and writes. Each takes effect at a moment between its two times."""
    rng, value = random.Random(1), None
    for number in range(count):
        key, position = divmod(number, OPERATIONS_PER_KEY)
        if not position or rng.random() < 0.5:
            operation = {"op": "put", "value": (value := number)}
        else:
            operation = {"op": "get", "output": value}
        moment, before, after = 2 * (number + CLIENTS), *rng.choices(range(1, CLIENTS), k=2)
        operation |= {"invoke": moment - before, "return": moment + after}
        yield operation | {"process": number % CLIENTS, "key": str(key), "status": "ok"}


def _jepsen_events(history: list[dict[str, Any]]) -> Iterator[tuple]:
    """Yield the time, process, type, function, key and value of each invocation and completion."""
    for one in history:
        function, value = "write" if one["op"] == "put" else "read", one.get("value", "nil")
        yield one["invoke"], one["process"], "invoke", function, one["key"], value
        yield one["return"], one["process"], "ok", function, one["key"], one.get("output", value)
