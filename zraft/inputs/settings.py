"""Which settings are paths or lists, and which format of `cluster.toml` each one needs.

Stored cluster files have each of those formats.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import cast

Settings = dict[str, dict[str, int | bool | str]]
"""Values by section and key, as in `cluster.toml`."""

FORMATS = {
    "etcd": 2,
    "replication.thrifty": 2,
    "etcd.insecure": 3,
    "machine.objects": 3,
    "store.max_txn_operations": 3,
    "restored_revision": 4,
    "restored_secret": 4,
    "metrics.queues": 5,
}
"""The format of `cluster.toml` that added a setting, a section or a field. The rest have format 1.

A release refuses a key that it does not know, so these are written only where they are used.
"""
_SEPARATORS = {"machine.objects": " ", "metrics.queues": ","}
TLS_FILES = ("cert", "key", "ca")
"""The keys of `etcd` that are paths."""


def with_absolute_paths(
    settings: Mapping[str, Mapping[str, int | bool | str]],
) -> Settings:
    """Return settings that name the same files for a process with another working directory."""
    result = {section: {**values} for section, values in settings.items()}
    for name in TLS_FILES:
        if path := result.get("etcd", {}).get(name):
            result["etcd"][name] = str(Path(str(path)).absolute())
    return result


def joined_if_list[T](key: str, value: T) -> T | str:
    """Return the value of a dotted key. A list of names is a text, but TOML suggests an array."""
    is_names = isinstance(value, list) and all(isinstance(one, str) for one in value)
    if is_names and key in _SEPARATORS:
        return _SEPARATORS[key].join(cast("list[str]", value))
    return value


def format_of(settings: Mapping[str, Mapping[str, object]]) -> int:
    """Return the oldest format of `cluster.toml` that has all of these keys."""
    formats = (key_format(section, name) for section in settings for name in settings[section])
    return max(formats, default=1)


def key_format(section: str, name: str) -> int:
    """Return the format of `cluster.toml` that added a setting."""
    return FORMATS.get(f"{section}.{name}", FORMATS.get(section, 1))


def split_by_format[T](
    settings: Mapping[str, Mapping[str, T]],
) -> tuple[dict[str, dict[str, T]], dict[str, dict[str, T]]]:
    """Return the settings that 0.4.3 knows, and the newer ones; both without empty sections."""
    older: dict[str, dict[str, T]] = {}
    newer: dict[str, dict[str, T]] = {}
    for section, values in settings.items():
        for name, value in values.items():
            is_newer = key_format(section, name) > 1
            (newer if is_newer else older).setdefault(section, {})[name] = value
    return older, newer
