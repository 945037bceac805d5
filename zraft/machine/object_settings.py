"""The settings that name the classes beside the store, and loading those classes.

`machine.objects` lists them as `package.module:Class`, separated by spaces. `machine.directory`
lists where their packages are, separated as in PYTHONPATH.
"""

import os
import re
import sys
from collections.abc import Sequence
from pathlib import Path

from msgspec.structs import replace

from zraft.config import BUILT_IN_MACHINE, Machine
from zraft.errors import ConfigError
from zraft.machine.base import StateMachine
from zraft.machine.build import Build, imported_build
from zraft.machine.load import directory_of, find_class, load_machine, make_machine
from zraft.machine.locate import locate_machine
from zraft.machine.objects.classes import Replicated
from zraft.machine.objects.machine import ObjectMachine
from zraft.system.search_path import search_in

FLAG = "--object"


def split_names(text: str) -> list[str]:
    """Return the classes in a list that is separated by spaces or commas."""
    return re.findall(r"[^\s,]+", text)


def directories_of(machine: Machine) -> list[str]:
    """Return where to look for the classes that are not installed."""
    return [*filter(None, machine.directory.split(os.pathsep))]


def _search(machine: Machine, *others: Path) -> list[str]:
    """Let imports look in the classes' directories, and then in `others`; return all of them.

    Nobody has named the `others` for these classes, so another user's modules there do not count.
    """
    named = directories_of(machine)
    searched = [*named, *map(str, others)]
    for directory in searched:
        search_in(directory, is_named=directory in named)
    return searched


def load_objects(machine: Machine, *others: Path) -> list[type]:
    """Import and check the classes; look in the directories `others` too. Raises ConfigError."""
    names = split_names(machine.objects)
    _check_distinct(names)
    kinds = [_load(name, _search(machine, *others)) for name in dict.fromkeys(names)]
    for name, kind in zip(dict.fromkeys(names), kinds, strict=True):
        make_machine(kind, name)
    return kinds


def load_with_build(settings: Machine) -> tuple[StateMachine, list[type], Build]:
    """Return the state machine, the classes beside the store, and the build of what they import.

    A node, its worker and the checks all call this, so that they compute the same build. Making
    the machines evaluates their type hints, which may import more.

    Only the first call in a process sees those imports. Raises ConfigError.
    """
    earlier_modules = set(sys.modules)
    machine = load_machine(settings.name, settings.directory)
    objects = load_objects(settings)
    modules = [name.partition(":")[0] for name in (settings.name, *split_names(settings.objects))]
    return machine, objects, imported_build(modules, earlier_modules)


def with_objects(machine: Machine, added: Sequence[type | str], directory: str = "") -> Machine:
    """Return the settings with further classes, which are checked. Raises ConfigError.

    Names are looked for in `directory`, in the working directory, and where the other classes are.
    A class takes the place of one with the same name, so it can move to another module.
    """
    if not added:
        return machine
    if machine.name != BUILT_IN_MACHINE:
        raise ConfigError(
            f"no class can be added beside {machine.name}",
            why="classes live beside the key-value store, and a state machine takes its place",
            try_=f"in a new cluster, pass each class as an object: {FLAG} MODULE:CLASS",
        )
    known = directories_of(machine)
    searched = [*directory.split(os.pathsep), str(Path.cwd()), *known]
    found = [_locate(one, searched) for given in added for one in _each(given)]
    _check_distinct([one.name for one in found])
    names = {_class_of(name): name for name in split_names(machine.objects)}
    new = {_class_of(one.name): one.name for one in found}
    directories = [one.directory for one in found]
    if names.keys() - new.keys():
        directories += filter(os.path.isdir, known)
    return _listing(machine, [*(names | new).values()], directories)


def check_new_classes(machine: Machine, recorded: Machine) -> None:
    """Raise ConfigError if a loaded class that is not recorded has a field that cannot be kept."""
    known = {_class_of(name) for name in (recorded.name, *split_names(recorded.objects))}
    for name in (machine.name, *split_names(machine.objects)):
        module_name, _, class_name = name.partition(":")
        # A class of the running program is in `__main__`. An import would run that file again.
        kind = getattr(sys.modules.get(module_name, sys.modules["__main__"]), class_name, None)
        if kind is None or class_name in known:
            continue
        if isinstance(made := make_machine(kind, name), ObjectMachine):
            made.check_initial_values()


def found_here(machine: Machine) -> Machine:
    """Return the settings of a backup or of another host, with this host's directories.

    Raises:
        ConfigError: a class is neither installed, nor in its directory, nor in the working one.
    """
    names = [*dict.fromkeys(split_names(machine.objects))]
    _check_distinct(names)
    found = [_locate(name, _search(machine, Path.cwd())) for name in names]
    return _listing(machine, names, [one.directory for one in found]) if names else machine


def _each(given: type | str) -> Sequence[type | str]:
    """Split a text that lists several classes. An empty one stays, to get its error."""
    return (split_names(given) if isinstance(given, str) else []) or [given]


def _listing(machine: Machine, names: list[str], directories: list[str]) -> Machine:
    for directory in directories:
        if os.pathsep in directory:
            raise ConfigError(
                f"nodes cannot import classes from {directory}",
                why=f'"{os.pathsep}" separates the directories in machine.directory',
                try_="rename the directory, or install the package",
            )
    listed = os.pathsep.join(dict.fromkeys(filter(None, directories)))
    return replace(machine, objects=" ".join(names), directory=listed)


def _locate(given: type | str, directories: list[str]) -> Machine:
    """Check one class; return its name and its directory."""
    if isinstance(given, str):
        return Machine(given, directory_of(make_machine(_load(given, directories), given)))
    _check_replicated(given, getattr(given, "__name__", repr(given)))
    return locate_machine(given)


def _load(name: str, directories: list[str]) -> type:
    kind = find_class(name, directories, FLAG)
    _check_replicated(kind, name)
    if kind.__name__ != _class_of(name):
        raise ConfigError(
            f"{name} is another name for {kind.__name__}",
            why="clients and the log know a class by its own name",
            try_=f"{FLAG} {kind.__module__}:{kind.__name__}",
        )
    return kind


def _check_replicated(kind: object, name: str) -> None:
    if not (isinstance(kind, type) and issubclass(kind, Replicated)):
        raise ConfigError(
            f"{name} is not a subclass of zraft.Replicated",
            why="only such classes can live beside the key-value store",
            try_="pass the class itself; for a zraft.StateMachine, use --state-machine",
        )


def _check_distinct(names: Sequence[str]) -> None:
    first: dict[str, str] = {}
    for name in names:
        if (other := first.setdefault(_class_of(name), name)) != name:
            raise ConfigError(
                f"{other} and {name} have the same name",
                why="clients and the log know a class by its name, without its module",
                try_="rename one of them",
            )


def _class_of(name: str) -> str:
    return name.rpartition(":")[2]
