"""The settings with which a cluster starts, from what is given and what it has recorded.

`cluster up`, `backup restore`, `zraft run` and `zraft.start` differ only in the sources that they
pass. `zraft.config` merges and checks the values. This module adds what needs the user's code: it
finds the state machine and the classes, and keeps those that the cluster has.
"""

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from zraft.config import (
    BUILT_IN_MACHINE,
    Config,
    Machine,
    Origins,
    given_keys,
    load_config,
    to_jsonable,
)
from zraft.errors import ControlError
from zraft.inputs.settings import Settings, with_absolute_paths
from zraft.protocol.wire import MAX_BATCH_BYTES
lazy from zraft.machine.load import directory_of, load_machine
lazy from zraft.machine.object_settings import check_new_classes, split_names, with_objects


class Given(NamedTuple):
    """The sources of settings. Each overrides those before it."""

    file: Path | Mapping[str, object] | None = None  # or its sections; None: ./zraft.toml, if any
    variables: Mapping[str, str] = {}
    flags: Mapping[str, object] = {}  # by dotted key
    machine: Machine | None = None  # one that the caller has found and checked
    objects: Sequence[type | str] = ()  # are added to the other classes


class Resolved(NamedTuple):
    """Checked settings, and where each value came from."""

    config: Config
    origins: Origins

    @property
    def settings(self) -> Settings:
        """All values, for a process with any working directory."""
        return with_absolute_paths(to_jsonable(self.config))

    @property
    def warnings(self) -> dict[str, str]:
        """A warning for each dotted key that was given, but has no effect."""
        given = given_keys(self.origins)
        return {key: text for key, text in idle_settings(self.config).items() if key in given}


class OtherMachine(ControlError):
    """The cluster has another state machine than the given one. Callers add their own advice."""

    def __init__(self, recorded: str, wanted: str) -> None:
        """Take the names of both."""
        super().__init__(
            f"the cluster replicates {recorded}, not {wanted}",
            why="its log holds commands that only this state machine can read",
        )
        self.recorded, self.wanted = recorded, wanted


def resolve_settings(
    given: Given, recorded: Config | None = None, *, like: Config | None = None
) -> Resolved:
    """Return the settings of a start.

    Variables and flags amend the `recorded` settings, and a file replaces them. A cluster always
    keeps its state machine and its classes. A new cluster begins with the settings `like`, without
    their state machine and classes.

    Raises:
        ConfigError: impossible settings, or a class that cannot be loaded.
        OtherMachine: the state machine is not the recorded one.
    """
    # Without the recorded directory, a machine that is named is looked for anew.
    base = replace(recorded or like or Config(), machine=Machine())
    config, origins = load_config(given.file, given.variables, given.flags, recorded=base)
    machine = given.machine
    if machine is None and origins["machine.name"] != "default":
        machine = find_machine(config.machine)
    if recorded is not None:
        machine = _kept(recorded.machine, machine)
    machine = _with_classes(machine or config.machine, config.machine, given.objects)
    if given.machine is not None or given.objects:  # a restore names neither
        check_new_code(machine, recorded)
    return Resolved(replace(config, machine=machine), origins)


def check_new_code(machine: Machine, recorded: Config | None) -> None:
    """Raise ConfigError for a new class that would be tolerated only if it were in a log."""
    known = Machine() if recorded is None else recorded.machine
    if machine != known:
        check_new_classes(machine, known)


@contextmanager
def _keeping_directory() -> Iterator[None]:
    """Undo an import's change of the working directory, to which the caller's paths refer."""
    before = Path.cwd()
    try:
        yield
    finally:
        with suppress(PermissionError):  # sudo keeps a directory that the new user may not enter
            os.chdir(before)


def find_machine(machine: Machine) -> Machine:
    """Load the state machine, and return it with the directory that nodes must import it from."""
    if machine.name == BUILT_IN_MACHINE:
        return machine
    with _keeping_directory():
        made = load_machine(machine.name, machine.directory or str(Path.cwd()))
        return Machine(machine.name, directory_of(made))


def _kept(recorded: Machine, named: Machine | None) -> Machine:
    """Return the machine of an existing cluster. Naming it again can only change its directory."""
    if named is not None and named.name != recorded.name:
        raise OtherMachine(recorded.name, named.name)
    return recorded if named is None or recorded.objects else named


def _with_classes(machine: Machine, listed: Machine, objects: Sequence[type | str]) -> Machine:
    """Add the classes that a file or a variable has `listed`, and then `objects`."""
    if not listed.objects and not objects:
        return machine
    with _keeping_directory():
        return with_objects(machine, [*split_names(listed.objects), *objects], listed.directory)


def idle_settings(config: Config) -> dict[str, str]:
    """Return a warning for each dotted key that was changed, but has no effect.

    The section `etcd` is not judged, because a flag or a later command may open the gateways.
    """
    values = to_jsonable(config)
    defaults = to_jsonable(Config())
    warnings = {}
    for key, reason in _without_effect(config):
        section, _, name = key.partition(".")
        if values[section][name] != defaults[section][name]:
            warnings[key] = f"{key} has no effect{reason}"
    return warnings


def _without_effect(config: Config) -> Iterator[tuple[str, str]]:
    yield "limits.max_key_bytes", "; a key has at most 8 KiB"
    if config.replication.max_batch_bytes > MAX_BATCH_BYTES:
        yield "replication.max_batch_bytes", f" beyond {MAX_BATCH_BYTES >> 20} MiB"
    if not config.reads.lease:
        yield "reads.clock_drift_percent", " while reads.lease is false"
    if config.logging.trace != "auto":
        yield "logging.trace_events_per_s", f' while logging.trace is "{config.logging.trace}"'
    if not config.supervisor.restart:  # the backoff still applies to the gateways
        for name in ("crash_limit", "crash_window_s"):
            yield f"supervisor.{name}", " while supervisor.restart is false"
    if config.machine.name != BUILT_IN_MACHINE:
        for name in config.store.__struct_fields__:
            yield f"store.{name}", f"; {config.machine.name} replaces the key-value store"
