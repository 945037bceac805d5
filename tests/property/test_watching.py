"""Clients that ask any node what changed, while nodes are cut off, restart and get snapshots."""

import random

import pytest

from tests.support.server_bench import ServerBench
from zraft.client.values.watches import WatchPosition
from zraft.core.model import Settings
from zraft.machine.kv.commands import Delete, Put, Txn, encode_txn
from zraft.machine.kv.results import Event, decode_changes_result
from zraft.machine.levels import NEWEST
from zraft.node.server.ports import Limits, SnapshotLimits
from zraft.protocol.client import Code, Consistency, Flag

pytestmark = pytest.mark.slow

KEYS = [b"a", b"ab", b"abc", b"b", b"ba"]
PREFIXES = ["", "a", "ab", "b"]


class Listener:
    """Asks one node at a time, and gives up on it at random: then the answer may come too late."""

    def __init__(self, bench: ServerBench, prefix: str, draws: random.Random) -> None:
        self.events: list[Event] = []
        self.position = WatchPosition(prefix, 1)
        self._bench = bench
        self._draws = draws
        self._asked = 0

    def act(self) -> None:
        """Take the answer if there is one, and ask again."""
        answers = self._bench.answers.get(self._asked)
        if answers:
            assert len(answers) == 1
            if answers[0].code is Code.OK:
                found = self.position.take(decode_changes_result(answers[0].body))
                self.events += found.events
        elif self._asked and self._draws.random() < 0.8:
            return
        up = [node for node in self._bench.ids if node not in self._bench.down]
        self._asked = self._bench.request(
            self._draws.choice(up),
            self.position.question(),
            consistency=Consistency.LINEARIZABLE,
            flags=Flag.WAIT,
            deadline_ms=self._draws.choice([50, 500, 2000]),
        )


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.thorough) for seed in range(3, 15))]
)
def test_every_listener_hears_the_same(seed: int) -> None:
    """What each heard of its keys is what the store says in the end, from its first revision on."""
    draws = random.Random(seed)
    limits = Limits(snapshots=SnapshotLimits(min_log_bytes=2000, size_percent=1))
    bench = ServerBench(3, limits, settings=Settings(level=NEWEST.number))
    bench.run_for(1000)
    listeners = [Listener(bench, prefix, draws) for prefix in PREFIXES * 2]
    for step in range(150):
        keys = draws.sample(KEYS, draws.choice([1, 1, 3]))
        steps = [Put(key, b"%d" % step) if draws.random() < 0.7 else Delete(key) for key in keys]
        bench.request(draws.choice(bench.ids), encode_txn(Txn([], steps, [])), deadline_ms=500)
        chance = draws.random()
        if chance < 0.05:
            bench.cut = {draws.choice(bench.ids)}
        elif chance < 0.2:
            bench.cut = set()
        elif chance < 0.23:
            bench.restart(draws.choice(bench.ids))
        for listener in listeners:
            listener.act()
        bench.run_for(draws.choice([1, 10, 100, 400]))
    bench.cut = set()
    bench.run_for(3000)
    assert len({server.applied_index for server in bench.servers.values()}) == 1
    for _ in range(10):
        for listener in listeners:
            listener.act()
        bench.run_for(2500)
    truth = Listener(bench, "", draws)
    truth.act()
    bench.settle()
    truth.act()
    assert len(truth.events) > 50
    for prefix, listener in zip(PREFIXES * 2, listeners, strict=True):
        expected = [event for event in truth.events if event.key.startswith(prefix.encode())]
        assert listener.events == expected
