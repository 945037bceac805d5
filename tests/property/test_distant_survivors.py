"""Who succeeds a killed leader when messages take long: bare cores, and a clock of whole ms."""

import heapq
import itertools
import math
import random

import pytest

from zraft.core.messages import Message
from zraft.core.model import Configuration, Entries, HardState, MemberId, Recovered, Role, Settings
from zraft.core.raft import Raft
from zraft.protocol.entries import EntryCodec

pytestmark = pytest.mark.slow

ONE_WAY_MS = 25
TRIALS = 60


class World:
    """Three cores without disks. A message takes 25 to 27.5 ms."""

    def __init__(self, seed: int) -> None:
        self.now_ms = 0
        self._random = random.Random(seed)
        self._on_its_way: list[tuple[float, int, Message]] = []
        self._count = itertools.count()
        recovered = Recovered(HardState(), Configuration((1, 2, 3)), Entries(1, [], []))
        self.cores = {
            me: Raft(
                me,
                recovered,
                settings=Settings(hint_ends_promise=False),
                codec=EntryCodec(),
                random=random.Random(f"{seed} {me}"),
                now_ms=0,
            )
            for me in (1, 2, 3)
        }

    def travel_ms(self) -> float:
        """Return how long the next message takes."""
        return ONE_WAY_MS * (1 + self._random.random() / 10)

    def tick(self, until_ms: float = math.inf) -> None:
        """Go on to the next millisecond in which anything happens, at most to `until_ms`."""
        times = [core.next_deadline_ms() for core in self.cores.values()]
        times += [math.ceil(at_ms) for at_ms, _, _ in self._on_its_way[:1]]
        self.now_ms = max(self.now_ms + 1, math.ceil(min(until_ms, *times)))
        while self._on_its_way and self._on_its_way[0][0] <= self.now_ms:
            message = heapq.heappop(self._on_its_way)[2]
            if message.dst in self.cores:
                self.cores[message.dst].step(message, now_ms=self.now_ms)
        for core in self.cores.values():
            core.on_timer(now_ms=self.now_ms, inbox_empty=True)
            while (ready := core.ready()) is not None:
                for message in (
                    *ready.messages,
                    *ready.messages_after_persist,
                    *ready.messages_after_replies,
                ):
                    arrives_ms = self.now_ms + self.travel_ms()
                    heapq.heappush(self._on_its_way, (arrives_ms, next(self._count), message))
                core.advance(ready)
                core.on_applied(core.commit_index)

    def last_word_ms(self, src: MemberId, dst: MemberId) -> float:
        """Return when the end of a connection is seen: after everything that was sent on it."""
        sent = [at_ms for at_ms, _, m in self._on_its_way if (m.src, m.dst) == (src, dst)]
        return max([self.now_ms + self.travel_ms(), *sent])

    def leader(self) -> Raft | None:
        """Return a core that leads."""
        return next((core for core in self.cores.values() if core.role is Role.LEADER), None)


def fail_over(seed: int, round_trip_ms: int) -> tuple[int, int]:
    """Kill a leader; return how many ms and terms later there is another one."""
    world = World(seed)
    while world.now_ms < 2000 + seed or world.leader() is None:
        world.tick()
    killed = world.leader()
    assert killed is not None
    del world.cores[killed.state.me]
    killed_ms = world.now_ms
    news = {me: world.last_word_ms(killed.state.me, me) + 1 for me in world.cores}
    while (successor := world.leader()) is None:
        world.tick(min(news.values(), default=math.inf))
        for me in [me for me, at_ms in news.items() if at_ms <= world.now_ms]:
            del news[me]
            world.cores[me].on_peer_down(
                killed.state.me, 1, now_ms=world.now_ms, round_trip_ms=round_trip_ms
            )
    return world.now_ms - killed_ms, successor.term - killed.term


def test_distant_survivors_do_not_split_the_vote() -> None:
    """They know how far apart they are; who does not know needs a second term again and again."""
    knowing = [fail_over(seed, 2 * ONE_WAY_MS) for seed in range(TRIALS)]
    assert sum(terms > 1 for _, terms in knowing) <= TRIALS // 20
    assert sorted(ms for ms, _ in knowing)[TRIALS * 9 // 10] < 250
    unknowing = [fail_over(seed, 0) for seed in range(TRIALS)]
    assert sum(terms > 1 for _, terms in unknowing) > TRIALS // 5, "the test can tell"
