"""Compares what the nodes report. The results are parts of the JSON of `cluster status`."""

from collections.abc import Sequence

from msgspec import Struct

from zraft.cluster.checks.settings import by_key
from zraft.cluster.health.quorum import Statuses
from zraft.inputs.units import rounded_size
from zraft.protocol.node import NodeStatus
from zraft.text import join_and

NEARLY_FULL = 0.8  # of what the store may take: time for a warning


class Opinion(Struct, frozen=True):
    """The nodes that follow one leader in one term."""

    leader: str | None
    term: int
    nodes: list[str]


class StateComparison(Struct, frozen=True):
    """The hashes of the nodes at one index."""

    index: int | None
    equal: bool
    compared: str
    hash: str | None
    hashes: dict[str, str]


class StoreUsage(Struct, frozen=True):
    """How full the built-in store is."""

    revision: int | None
    bytes: int
    max_bytes: int
    reclaimable_bytes: int
    largest_database_bytes: int  # of `zraft.sqlite`; an estimate, which older nodes do not make
    nearly_full: bool
    full: bool

    @property
    def counted_bytes(self) -> int:
        """What counts against the quota. The history gives way to it."""
        return self.bytes - self.reclaimable_bytes

    @property
    def text(self) -> str:
        """That size beside the quota, which must not be 0."""
        sizes = f"{rounded_size(self.counted_bytes)} of {rounded_size(self.max_bytes)}"
        text = f"{sizes} ({100 * self.counted_bytes // self.max_bytes} %)"
        if largest := min(self.largest_database_bytes, self.counted_bytes):
            text += f"; the largest SQLite database takes about {rounded_size(largest)}"
        return text


class ClassVersions(Struct, frozen=True):
    """The version of a replicated class."""

    in_force: int
    newest: int
    waits_for: list[str]

    @property
    def text(self) -> str:
        """Which version runs, and what the next one waits for."""
        text = f"version {self.in_force}"
        if self.waits_for:
            text += f"; upgrade {join_and(self.waits_for)} to reach version {self.newest}"
        return text


class Levels(Struct, frozen=True):
    """The level of the replicated state."""

    in_force: int | None
    newest: int | None
    waits_for: dict[str, str]  # the version of each node that lacks the newest level


class SettingValue(Struct, frozen=True):
    """A value of a setting, and the nodes that have it."""

    value: object
    nodes: list[str]


class SettingDifference(Struct, frozen=True):
    """A setting that has several values."""

    key: str
    values: list[SettingValue]


class SettingsComparison(Struct, frozen=True):
    """How the nodes' settings differ."""

    differ: list[SettingDifference]


def opinions(statuses: Statuses) -> list[Opinion]:
    """Return which leader the nodes follow; the largest group first."""
    groups: dict[tuple[str | None, int], list[str]] = {}
    for name, status in statuses.items():
        if status is not None:
            groups.setdefault((status.leader, status.term), []).append(name)
    ordered = sorted(groups.items(), key=lambda group: (-len(group[1]), group[1]))
    return [Opinion(leader, term, names) for (leader, term), names in ordered]


def compare_states(answers: Sequence[NodeStatus]) -> StateComparison:
    """Compare state hashes at equal applied indices; report a mismatch, or the commonest index."""
    at: dict[int, list[NodeStatus]] = {}
    for status in answers:
        if status.state_hash is not None:
            at.setdefault(status.applied, []).append(status)
    differing = [i for i, group in at.items() if len({s.state_hash for s in group}) > 1]
    if not at:
        return StateComparison(index=None, equal=True, compared="nothing", hash=None, hashes={})
    index = max(differing, default=max(at, key=lambda index: (len(at[index]), index)))
    hashes = {status.name: status.state_hash or "" for status in at[index]}
    equal = not differing
    return StateComparison(
        index=index,
        equal=equal,
        compared=_compared(at[index]),
        hash=next(iter(hashes.values())) if equal else None,
        hashes=hashes,
    )


def _compared(group: Sequence[NodeStatus]) -> str:
    """Return what the hashes of nodes at one index compare: `state`, `results` or `nothing`."""
    if len(group) < 2:
        return "nothing"
    return "state" if all(status.has_digest for status in group) else "results"


def store_usage(answers: Sequence[NodeStatus]) -> StoreUsage:
    """Return how full the built-in store is, according to its newest replica."""
    newest = max(answers, key=lambda status: status.applied, default=None)
    used, most = (newest.store_bytes, newest.store_max_bytes) if newest else (0, 0)
    reclaimable = newest.store_reclaimable_bytes if newest else 0
    return StoreUsage(
        revision=newest.revision if newest else None,
        bytes=used,
        max_bytes=most,
        reclaimable_bytes=reclaimable,
        largest_database_bytes=newest.largest_database_bytes if newest else 0,
        nearly_full=used - reclaimable > most * NEARLY_FULL,
        full=used - reclaimable >= most > 0,
    )


def class_versions(answers: Sequence[NodeStatus]) -> ClassVersions | None:
    """Return the version of a replicated class, and which nodes lack the newest one."""
    newest = max((status.newest_class_version for status in answers), default=0)
    if not newest:
        return None
    return ClassVersions(
        in_force=max(status.class_version for status in answers),
        newest=newest,
        waits_for=[s.name for s in answers if s.newest_class_version != newest],
    )


def levels(answers: Sequence[NodeStatus]) -> Levels:
    """Return the level of the replicated state, and whose version keeps it from rising."""
    newest = max((status.newest_level for status in answers), default=None)
    return Levels(
        in_force=max((status.level for status in answers), default=None),
        newest=newest,
        waits_for={s.name: s.version for s in answers if s.newest_level != newest},
    )


def compare_settings(answers: Sequence[NodeStatus]) -> SettingsComparison:
    """Return each key that has several values.

    A key that a node's version does not know is no difference.
    """
    holders: dict[str, dict[object, list[str]]] = {}
    for status in answers:
        for key, value in by_key(status.settings).items():
            holders.setdefault(key, {}).setdefault(value, []).append(status.name)
    return SettingsComparison(
        differ=[
            SettingDifference(key, [SettingValue(*held) for held in values.items()])
            for key, values in holders.items()
            if len(values) > 1
        ],
    )
