"""Tells whether code was edited, and refuses a restart where the edit needs a deploy."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from zraft.advice import suggest
from zraft.errors import ConfigError
from zraft.machine.build import Build
from zraft.protocol.node import LoggedClass, LoggedClasses

if TYPE_CHECKING:  # a command that only compares builds starts faster without it
    from zraft.machine.objects.machine import ObjectMachine


def has_other_code(
    first: Mapping[str, str], second: Mapping[str, str], *, is_same_host: bool = False
) -> bool:
    """Compare two builds, but not in what follows from a host's operating system.

    That is SQLite, and between hosts also which modules one version of a library imports.
    """

    def identity(part: str) -> str:
        version, _, source_hash = part.partition("#")
        return part if is_same_host else version or source_hash

    names = first.keys() & second.keys() - {"SQLite"}
    return any(identity(first[name]) != identity(second[name]) for name in names)


def check_same_python(installed: Build, running: Build) -> None:
    """Refuse to restart nodes on another Python while commands run."""
    if running.python and running.python != installed.python:
        raise ConfigError(
            f"the nodes would restart with Python {installed.python} instead of {running.python}",
            why="it may give a command another result, and all writes would stop while the old "
            "and the new nodes disagree",
            try_=suggest("cluster deploy", note="holds the commands meanwhile"),
        )


def code_changes(installed: Build, running: LoggedClasses, *, is_same_host: bool) -> str:
    """Return how the code differs from that of a node, as a phrase; empty if it does not."""
    if not running.classes or not has_other_code(
        installed.parts, running.build, is_same_host=is_same_host
    ):
        return ""
    return installed.changes_since(Build(running.build))


def check_only_adds(
    classes: Mapping[str, ObjectMachine], running: Sequence[LoggedClass], changes: str
) -> None:
    """Refuse to restart with changed code, unless it has a new class, version or method.

    Nothing can prove that such a release leaves the other commands alone. But one without them has
    no other purpose than to change what runs.
    """
    if classes.keys() - {logged.name for logged in running}:
        return
    for logged in running:
        machine = classes[logged.name]
        has_new_method = logged.methods and {*machine.method_names} - {*logged.methods}
        if has_new_method or machine.newest_version > logged.version:
            return
    raise ConfigError(
        "the nodes would restart with edited code",
        why=f"{changes}. That may give a command another result, and a node that differs stops",
        try_=suggest("cluster deploy", note="holds the commands meanwhile"),
    )
