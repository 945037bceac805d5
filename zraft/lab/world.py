"""The interface of the cluster that a lesson runs on, simulated or real."""

from collections.abc import Mapping, Sequence
from typing import Any, Literal, Protocol

import msgspec

Event = dict[str, Any]
"""One event, with the names and fields of docs/reference/events.md."""

Answer = dict[str, Any]
"""A command's result: the fields that it prints with `--json`."""

Link = tuple[str, str]
"""From one node to another."""

Action = Literal["kill", "start", "restart", "pause", "resume"]

TIMING: Mapping[str, int] = {
    "timing.election_min_ms": 1500,
    "timing.election_max_ms": 3000,
    "timing.heartbeat_ms": 500,
}
"""Ten times slower than usual, so that a person and a busy machine can follow."""

Settings = Mapping[str, int | bool | str]
"""Keys of the configuration, such as `timing.pre_vote`."""


class Setup(msgspec.Struct, frozen=True):
    """The initial state of a cluster. With `logs`, its nodes start down, with these logs.

    A log is given by the terms of its entries. `seed` seeds the randomness of a simulated world.
    """

    nodes: int = 5
    settings: Settings = {}
    logs: Mapping[str, Sequence[int]] = {}
    seed: int = 1


class NodeLog(msgspec.Struct, frozen=True):
    """The log of one node: the terms of its entries from `first` on.

    `commit` is the last index that the node knows to be committed; None if it is down.
    """

    first: int
    terms: list[int]
    commit: int | None


class LabFault(msgspec.Struct, frozen=True, kw_only=True):
    """A fault of `links` or of `nodes`.

    Links: `drop` or `delay` of messages, or `cut` for all of them. Nodes: `disk-slow` adds
    `delay_ms` to each sync, `clock` sets `clock_rate`, and `track-writes` lets a power cut lose
    what is not synced; `seed` chooses how much of it real processes lose.
    """

    kind: Literal["cut", "drop", "delay", "disk-slow", "clock", "track-writes"]
    links: frozenset[Link] = frozenset()
    nodes: tuple[str, ...] = ()
    clock_rate: float = 1.0
    seed: int = 0
    delay_ms: int = 0
    jitter_ms: int = 0
    messages: tuple[str, ...] = ()  # `append`, `append-reply`, `vote` …; none: all
    for_ms: int | None = None


class World(Protocol):
    """A cluster for lessons. It advances only in `step`, `wait`, and commands that take time."""

    names: list[str]
    events: list[Event]
    """What has happened, in order."""

    @property
    def now_ms(self) -> float:
        """The current time of this world, from an arbitrary origin."""
        ...

    def step(self) -> None:
        """Let a little time pass, and add what happened to `events`."""
        ...

    def wait(self, for_ms: float) -> None:
        """Let this much time pass, and nothing else."""
        ...

    def catch_up(self) -> None:
        """Add everything to `events` that has happened until now."""
        ...

    def leader(self) -> str | None:
        """Return the leader of the highest term, None without one."""
        ...

    def running(self) -> list[str]:
        """Return the nodes that answer, in order: neither down nor paused."""
        ...

    def put(self, key: str, value: str, *, at: str | None, timeout_ms: int) -> Answer:
        """Write a key; see `zraft kv put`. Raises Unavailable or OutcomeUnknown."""
        ...

    def incr(self, key: str, *, at: str | None, timeout_ms: int) -> Answer:
        """Add 1 to a key; see `zraft kv incr`."""
        ...

    def get(
        self, key: str, *, at: str | None, timeout_ms: int, stale: bool, lease: bool = False
    ) -> Answer:
        """Read a key; see `zraft kv get`. `value` is None if there is no such key."""
        ...

    def act(self, action: Action, names: Sequence[str], for_ms: int | None) -> Answer:
        """Kill, start, restart, pause or resume nodes; see `zraft node`."""
        ...

    def cut_power(self, names: Sequence[str], for_ms: int | None) -> Answer:
        """Kill nodes, and lose the tracked writes that they have not synced."""
        ...

    def campaign(self, name: str) -> Answer:
        """Let a node run for election now."""
        ...

    def add_node(self, name: str, timeout_ms: int) -> Answer:
        """Start a new node, and wait until it votes."""
        ...

    def remove_node(self, name: str, timeout_ms: int) -> Answer:
        """Remove a node from the configuration, and then stop it."""
        ...

    def inject_fault(self, bad: LabFault) -> Answer:
        """Inject a fault; a partition replaces an earlier one."""
        ...

    def heal(self) -> Answer:
        """End all faults."""
        ...

    def snapshot(self, names: Sequence[str]) -> Answer:
        """Make nodes take a snapshot and compact their logs."""
        ...

    def digests(self) -> dict[str, tuple[int, str]]:
        """Return, for each running node, the last applied index and the hash of its state."""
        ...

    def logs(self) -> dict[str, NodeLog]:
        """Return the log of every node."""
        ...

    def close(self) -> None:
        """End the cluster and remove what it left."""
        ...
