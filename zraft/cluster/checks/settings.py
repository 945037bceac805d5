"""The differences between two sets of settings, as data and as text."""

import json
from collections.abc import Mapping

import msgspec

from zraft.config import Config, to_jsonable
from zraft.topology.paths import ClusterFile

Sections = Mapping[str, Mapping[str, object]]
"""Settings by section and key, as in `cluster.toml`."""


class Difference(msgspec.Struct, frozen=True):
    """A dotted key with two values. None: that side does not have the key."""

    key: str
    old: object
    new: object

    def __str__(self) -> str:
        """Return a line such as `timing.heartbeat_ms: 50 → 100`."""
        return f"{self.key}: {value_text(self.old)} → {value_text(self.new)}"


def differences(old: Sections, new: Sections) -> list[Difference]:
    """Return the keys whose values differ, in their usual order. A missing key has its default."""
    defaults = by_key(to_jsonable(Config()))
    before, after = defaults | by_key(old), defaults | by_key(new)
    pairs = (Difference(key, before.get(key), after.get(key)) for key in before | after)
    return [pair for pair in pairs if pair.old != pair.new]


def recorded_changes(before: ClusterFile | None, after: ClusterFile | None) -> list[Difference]:
    """Return what an `up` has changed in an existing cluster file: its addresses and settings."""
    if before is None or after is None:
        return []
    addresses = (
        Difference("transport", before.transport, after.transport),
        Difference("host", before.host or None, after.host or None),
        Difference("port", before.base_port or None, after.base_port or None),
        Difference("listen", before.listen or None, after.listen or None),
        Difference("http", before.http or None, after.http or None),
    )
    moved = [pair for pair in addresses if pair.old != pair.new]
    return moved + differences(before.settings, after.settings)


def by_key(sections: Sections) -> dict[str, object]:
    """Return the values by dotted key."""
    return {
        f"{section}.{name}": value
        for section, values in sections.items()
        for name, value in values.items()
    }


def value_text(value: object) -> str:
    """Return a value as a settings file has it."""
    return "not set" if value is None else json.dumps(value, default=str)
