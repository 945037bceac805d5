"""The playground: a simulated cluster that can be rewound and continued differently.

The page advances the time with `run`, and runs a command with `act` at any time since the start;
acting in the past discards everything after that time. The same seed, times and commands give the
same events. Times are whole milliseconds, because entries hold the time of their proposal.

To rewind, the newest checkpoint before the target time is run forward again. There is a checkpoint
after each command, because replay does not repeat commands, and periodic ones for speed.
"""

import copy
from typing import NamedTuple

import msgspec

from zraft.errors import OutcomeUnknown, ZraftError
from zraft.lab.commands import run_command
from zraft.lab.core_world import CoreWorld
from zraft.lab.world import Event, Setup

COPY_EVERY_MS = 250
MAX_CHECKPOINTS = 100
"""The limit on periodic checkpoints."""

LATENCY_MS = (22, 34)
"""The message latency: as between distant hosts, so that messages are visible in flight."""

TIMING = {
    "timing.election_min_ms": 150,
    "timing.election_max_ms": 300,
    "timing.heartbeat_ms": 50,
}
"""The usual configuration."""


class PlaygroundUpdate(msgspec.Struct, frozen=True):
    """The current time, and the events since the previous call."""

    now_ms: int
    events: list[Event]


class PlaygroundResult(PlaygroundUpdate, frozen=True):
    """The result of a command: the new events, whether it succeeded, and a message."""

    ok: bool
    text: str


class WorldCheckpoint(NamedTuple):
    """A checkpoint of the world. One `after_command` cannot be recreated by replay."""

    world: CoreWorld
    after_command: bool


class Playground:
    """A simulated cluster that can be rewound. Call `start` first."""

    _world: CoreWorld
    _copies: list[WorldCheckpoint]

    def start(self, nodes: int, seed: int) -> PlaygroundUpdate:
        """Begin a new cluster, whose nodes have just started."""
        self._world = CoreWorld(Setup(nodes, TIMING, seed=seed), latency_ms=LATENCY_MS)
        events = self._take_events()
        self._copies = []
        self._keep_copy(after_command=True)
        return PlaygroundUpdate(self._world.now_ms, events)

    def run(self, until_ms: int) -> PlaygroundUpdate:
        """Let time pass."""
        events: list[Event] = []
        while (now_ms := self._world.now_ms) < until_ms:
            next_ms = self._copies[-1].world.now_ms + COPY_EVERY_MS
            self._world.advance_to(min(until_ms, max(next_ms, now_ms)))
            events += self._take_events()
            if self._world.now_ms >= next_ms:
                self._keep_copy(after_command=False)
        return PlaygroundUpdate(self._world.now_ms, events)

    def act(self, at_ms: int, command: str) -> PlaygroundResult:
        """Run a `zraft` command at `at_ms`, discarding everything that happened later.

        This does not wait for the result: the events show the outcome of a write. An action at the
        moment at which `start` returned comes a millisecond later, so that it can be undone too.
        """
        events = self.run(at_ms).events
        start_ms = self._copies[0].world.now_ms
        if self._world.now_ms > at_ms:
            self._go_back(max(at_ms, start_ms))
        if at_ms <= start_ms:
            self._world.wait(1)
        try:
            run_command(self._world, f"{command} --timeout 0ms")
            ok, text = True, ""
        except OutcomeUnknown:  # the write is in flight, or waits for a leader
            ok, text = True, ""
        except ZraftError as error:
            ok, text = False, f"{error.what}: {error.why}" if error.why else error.what
        events += self._take_events()
        self._keep_copy(after_command=True)
        return PlaygroundResult(self._world.now_ms, events, ok, text)

    def _go_back(self, to_ms: int) -> None:
        while self._copies[-1].world.now_ms > to_ms:
            self._copies.pop()
        self._world = copy.deepcopy(self._copies[-1].world)
        self._world.advance_to(to_ms)
        self._world.events.clear()

    def _keep_copy(self, *, after_command: bool) -> None:
        self._copies.append(WorldCheckpoint(copy.deepcopy(self._world), after_command))
        others = [one for one in self._copies if not one.after_command]
        if len(others) > MAX_CHECKPOINTS:
            self._copies.remove(others[0])

    def _take_events(self) -> list[Event]:
        events, self._world.events = self._world.events, []
        return self._world.with_texts(events)
