"""`scripts/bench bytecodes`: the Python bytecodes that a request costs three nodes and the client.

Python takes most of a node's processor time, and unlike time, this count hardly depends on how busy
the machine is. It does depend on the version of Python.

The trace is kept over its limit, as it is for nearly all of a second under load. The lines that it
writes are a cost per second, not per request, and would fall into a short count only by chance.
"""

import argparse
import contextlib
import json
import os
import sys
from collections.abc import Callable, Iterator
from typing import NamedTuple

from scripts.benchmarks import counted
from scripts.benchmarks.command import write
from scripts.benchmarks.helper import Helper
from tests.cluster.bare_nodes import bare_nodes
from tests.cluster.harness import wait_until

STEP_MS = 300_000
TURN = "node/loop.py:Loop.iterate:"


class Load(NamedTuple):
    """Rounds of requests. Each round is taken to last `round_ms`, about as on an idle machine."""

    outstanding: int = 1
    round_ms: int = 1
    rounds: int = 300
    warm_up_rounds: int = 20
    is_read: bool = False
    in_session: bool = False
    is_guarded: bool = False  # creates keys as Kubernetes does


_MANY = Load(outstanding=64, round_ms=4, rounds=50, warm_up_rounds=5)
_READ = Load(is_read=True, rounds=200, warm_up_rounds=100)  # until the client has witnesses
LOADS = {
    "write": Load(),
    "light": Load(round_ms=25, rounds=80),  # no burst, and with its share of the heartbeats
    "read": _READ,
    "writes": _MANY,
    "session": _MANY._replace(in_session=True),
    "flood": Load(outstanding=1000, round_ms=25, rounds=5, warm_up_rounds=1),
    "reads": _READ._replace(outstanding=128, round_ms=4, rounds=12),
    "guarded": _MANY._replace(in_session=True, is_guarded=True, rounds=20),
    "idle": Load(outstanding=0, round_ms=50, rounds=100, warm_up_rounds=30),  # for a heartbeat
}


class Cost(NamedTuple):
    """What a request costs one process: bytecodes and calls, by function."""

    functions: dict[str, tuple[float, float]]

    @property
    def bytecodes(self) -> float:
        """The bytecodes of all functions."""
        return sum(bytecodes for bytecodes, _ in self.functions.values())

    @property
    def turns(self) -> float:
        """The turns of a node's loop."""
        return sum(calls for name, (_, calls) in self.functions.items() if name.startswith(TURN))


class Costs(NamedTuple):
    """What a request costs each process. The busier follower comes first."""

    leader: Cost
    follower: Cost
    other: Cost
    client: Cost

    @property
    def nodes(self) -> float:
        """The bytecodes of the three nodes."""
        return self.leader.bytecodes + self.follower.bytecodes + self.other.bytecodes


@contextlib.contextmanager
def counting_cluster() -> Iterator[Callable[[Load], Costs]]:
    """Start three nodes and a client; yield a function that counts a load."""
    timing = {"election_min_ms": 2000, "election_max_ms": 4000}  # for a busy machine
    with bare_nodes(3, {"timing": timing, "logging": {"trace_events_per_s": 1}}) as nodes:
        (nodes.base / counted.SHARED).write_bytes(bytes(counted.SHARED_BYTES))
        for name in nodes.names:
            command = [sys.executable, "-m", counted.__name__, str(nodes.base), name]
            assert nodes.start(name, command=command).ready, nodes.err(name)
        leader = nodes.leader()
        words = [str(nodes.base), counted.CLIENT, nodes.directory.name, leader]

        def cost_of(name: str, phase: str, requests: int) -> Cost:
            path = nodes.base / f"{name}.{phase}"
            wait_until(
                f"{name} saves its counts", lambda: path.exists() or None, timeout_ms=STEP_MS
            )
            counts = json.loads(path.read_text()).items()
            return Cost({key: (ops / requests, calls / requests) for key, (ops, calls) in counts})

        def count(load: Load) -> Costs:
            phase = client.ask(json.dumps(load._asdict()), timeout_ms=STEP_MS)
            names = [*nodes.names, counted.CLIENT]
            requests = load.rounds * max(1, load.outstanding)
            costs = {name: cost_of(name, phase, requests) for name in names}
            for name in nodes.names:
                assert not nodes.status(name).counters["client.forwarded"], f"{name} forwarded"
            leading, calling = costs.pop(leader), costs.pop(counted.CLIENT)
            followers = sorted(costs.values(), key=lambda cost: -cost.bytecodes)
            return Costs(leading, *followers, calling)

        with Helper(
            counted.__name__, words, os.environ | {"ZRAFT_HOME": str(nodes.base)}
        ) as client:
            yield count


def _load(name: str) -> str:
    if name not in LOADS:
        raise argparse.ArgumentTypeError(f"no load {name}; there are {', '.join(LOADS)}")
    return name


def parser(arguments: argparse.ArgumentParser) -> None:
    """Add the arguments of `bytecodes`."""
    add = arguments.add_argument
    add("loads", nargs="*", type=_load, metavar="LOAD", help=f"{', '.join(LOADS)} (all)")
    add("--top", type=int, default=0, metavar="N", help="list the N most expensive functions")
    add("--of", choices=Costs._fields, action="append", help="of this process only")


def main(options: argparse.Namespace) -> int:
    """Count and print."""
    with counting_cluster() as count:
        for name in options.loads or LOADS:
            load = LOADS[name]
            costs = count(load)
            write(f"{name} × {load.outstanding}: {costs.nodes:,.0f} bytecodes on the nodes")
            for role, cost in costs._asdict().items():
                turns = f" in {cost.turns:.2f} turns" if cost.turns else ""
                write(f"  {role:<9}{cost.bytecodes:>7,.0f}{turns}")
                if role in (options.of or Costs._fields):
                    ranked = sorted(cost.functions.items(), key=lambda item: -item[1][0])
                    for function, (bytecodes, calls) in ranked[: options.top]:
                        write(f"    {bytecodes:>9,.1f} {calls:>6.2f} calls  {function}")
    return 0
