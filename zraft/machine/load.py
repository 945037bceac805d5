"""Find the state machine that a cluster replicates, by its name `package.module:Class`.

`cluster up` checks it before it starts anything, and each node again when it starts. Both use this
module, so the error is just as clear if the module has disappeared in the meantime.
"""

import importlib
import inspect
import sys
import traceback
import warnings
from collections.abc import Sequence
from pathlib import Path
from types import ModuleType
from typing import Any, cast

from zraft.advice import Advice, quoted, suggest
from zraft.errors import ConfigError, NotRunning, Unavailable, ZraftError
from zraft.machine.base import StateMachine
from zraft.machine.lazy_imports import completing_lazy_imports
from zraft.machine.objects.calls import BECOMES_DICT
from zraft.machine.objects.classes import Replicated
from zraft.machine.objects.machine import ObjectMachine
from zraft.machine.own_modules import is_given, is_own_module
from zraft.system.import_guard import guard
from zraft.system.search_path import refuse_if_skipped, search_in
from zraft.text import pip_install

METHODS = ("apply", "query", "snapshot", "restore", "digest")
_BY_SIGNAL = 128  # a command exits with this plus the number of the signal that ends it
EXAMPLES = {"--state-machine": "examples.bank:Bank", "--object": "examples.inventory:Inventory"}
importing: list[str] = []
"""The modules that are being imported because of their state machines, the innermost last."""
_warned: dict[Any, Any] = {}


def load_machine(name: str, directory: str = "") -> StateMachine:
    """Import the class and return a new machine in its initial state.

    Args:
        name: `package.module:Class`. The class must not need arguments.
        directory: where to look for the package if it is not installed; may be "".

    Raises:
        ConfigError: the name is malformed, the import failed, or the class does not fit.
    """
    return make_machine(find_class(name, [directory]), name)


def find_class(name: str, directories: Sequence[str], flag: str = "--state-machine") -> type:
    """Import a class as `load_machine` does. `flag` is the one that errors suggest."""
    module_name, _, class_name = name.partition(":")
    words = [*module_name.split("."), class_name]
    if not all(word.isidentifier() for word in words):
        raise ConfigError(
            f'"{name}" does not name a state machine',
            why="write package.module:Class, as in an import",
            try_=f"{flag} {EXAMPLES[flag]}",
        )
    directories = [*dict.fromkeys(filter(None, directories))]
    for directory in directories:
        search_in(directory)
    module = _import(
        module_name, " or ".join(directories), suggest("cluster up").with_flags(flag, name)
    )
    return _find(module, module_name, class_name, flag)


def directory_of(machine: StateMachine) -> str:
    """Return the directory that contains the package of a machine's class, or ""."""
    kind = machine.kind if isinstance(machine, ObjectMachine) else type(machine)
    return directory_above(sys.modules[kind.__module__], kind.__module__)


def directory_above(module: ModuleType, module_name: str) -> str:
    """Return the directory from which a module can be imported under this name, or ""."""
    file = getattr(module, "__file__", None)
    if file is None:
        return ""
    above = module_name.count(".") + (Path(file).name == "__init__.py")
    return str(Path(file).resolve().parents[above])


def _import(module_name: str, directory: str, start: Advice) -> object:
    importing.append(module_name)
    try:
        with guard.importing(), completing_lazy_imports(module_name):
            return importlib.import_module(module_name)
    except SystemExit as error:
        if not guard.is_command or (isinstance(error.code, int) and error.code > _BY_SIGNAL):
            raise
        raise _import_failed(module_name, error) from error
    except ModuleNotFoundError as error:
        refuse_if_skipped(error.name or "")
        if error.name is None or not f"{module_name}.".startswith(f"{error.name}."):
            raise _import_failed(module_name, error) from error
        if error.name == module_name and module_name.endswith(".py"):
            raise ConfigError(
                f"there is no module {module_name}",
                why="that is the name of a file",
                try_=f"write {module_name.removesuffix('.py')}, as in an import",
            ) from error
        raise ConfigError(
            f"there is no module {module_name}",
            why=f"{error.name} is neither installed nor in {directory or 'a directory given'}",
            try_=(
                "run this in the directory that holds the package",
                f"or install it for zraft: {pip_install('PACKAGE')}",
                "if a cluster's project has moved, in its new place: " + start,
            ),
        ) from error
    except ConfigError:  # from `zraft.start`, which explains it already
        raise
    except Exception as error:
        raise _import_failed(module_name, error) from error
    finally:
        importing.pop()


def _import_failed(module_name: str, error: BaseException) -> ConfigError:
    # zraft may have an environment of its own, so a bare `python` could be another one.
    advice = [f'{quoted(sys.executable)} -c "import {module_name}"']
    if isinstance(error, ModuleNotFoundError) and error.name is not None:
        # A module's name need not be that of its package on PyPI, so this does not guess one.
        advice.append(f"install what provides {error.name} for zraft: {pip_install('PACKAGE')}")
    if isinstance(error, NotRunning | Unavailable):
        advice = ["make the client with lazy=True, and call it only after the import"]
    if isinstance(error, SystemExit):
        advice = ['put what a module does when it runs below: if __name__ == "__main__":']
    return ConfigError(
        f"the module {module_name} cannot be imported", why=_describe(error), try_=tuple(advice)
    )


def _describe(error: BaseException) -> str:
    """Describe an exception in one line, with its last line in the user's code."""
    text = traceback.format_exception_only(error)[-1].strip()
    if isinstance(error, ZraftError):  # its own advice would read like that for the import
        text = f"{type(error).__name__}: {error.what}"
    if isinstance(error, SyntaxError) and error.filename and error.filename.endswith(".py"):
        return f"{text} ({error.filename}, line {error.lineno})"  # That file has no frame.
    place, users_packages = "", set[str]()
    for frame, line in traceback.walk_tb(error.__traceback__):
        module, file = str(frame.f_globals.get("__name__")), frame.f_code.co_filename
        package = module.partition(".")[0]
        if not (users_packages or is_given(package)):  # the user's, even if pip has installed it
            users_packages = {package}
        # The file names of Cython's frames are relative, and so do not show a library.
        if is_own_module(module, str(frame.f_globals.get("__file__", file)), users_packages):
            place = f" ({file}, line {line})"
    return text + place


def _find(module: object, module_name: str, class_name: str, flag: str) -> type:
    found = getattr(module, class_name, None)
    if isinstance(found, type):
        return found
    classes = [
        name
        for name, value in vars(module).items()
        if isinstance(value, type)
        and value.__module__ == module_name
        and (hasattr(value, "apply") or issubclass(value, Replicated))
    ]
    source = getattr(module, "__file__", None) or "that module"  # it may be one of Python's own
    why = (
        f"{class_name} is a {type(found).__name__}"
        if found is not None
        else f"no such name in {source}"
    )
    raise ConfigError(
        f"{module_name} has no class {class_name}",
        why=f"{why}; its state machines are {', '.join(classes) or 'none'}",
        try_=tuple(f"{flag} {module_name}:{name}" for name in classes[:1]),
    )


def make_machine(found: type, name: str) -> StateMachine:
    """Return a machine of this class, if it fits. Methods of the contract itself do not count."""
    contract = vars(StateMachine)
    missing = [
        method
        for method in METHODS
        if not callable(getattr(found, method, None))
        or (method != "digest" and getattr(found, method) is contract[method])
    ]
    is_object = issubclass(found, Replicated)
    if missing and not is_object:
        raise ConfigError(
            f"{name} is not a state machine",
            why=f"it has no {', no '.join(missing)}",
            try_="see zraft.StateMachine for the contract, and examples/bank.py for an example",
        )
    try:
        run = getattr(found, "_zraft_durable", ObjectMachine)
        machine: StateMachine = run(found) if is_object else cast(StateMachine, found())
    except ConfigError:
        raise
    except Exception as error:
        raise ConfigError(
            f"{name} cannot be created",
            why=f"zraft calls it without arguments: {_describe(error)}",
            try_="give every argument of __init__ a default",
        ) from error
    _check_digest(machine, name)
    if isinstance(machine, ObjectMachine):
        for field, kind in machine.plain_dicts.items():
            _warn_of_dict(found, f"the {kind.__name__} in {found.__name__}.{field} {BECOMES_DICT}")
        for mistake in machine.find_mistakes() if hasattr(machine, "find_mistakes") else ():
            warn_of_mistake(found, mistake)
    return machine


def _place_of(kind: type) -> tuple[str, int]:
    try:
        return inspect.getfile(kind), inspect.getsourcelines(kind)[1]
    except OSError, TypeError:  # it has no source
        return kind.__module__, 0


def _warn_at(kind: type, text: str) -> None:
    """Warn at the line of a class. By default that is shown once, however often it is loaded."""
    warnings.warn_explicit(text, RuntimeWarning, *_place_of(kind), kind.__module__, _warned)


def warn_of_mistake(kind: type, text: str) -> None:
    """Only show the warning even if warnings are errors, because 0.7.0 has loaded such a class."""
    try:
        _warn_at(kind, f"{kind.__name__}.{text}")
    except RuntimeWarning as warning:
        warnings.showwarning(warning, RuntimeWarning, *_place_of(kind))


def _warn_of_dict(kind: type, text: str) -> None:
    try:
        _warn_at(kind, text)
    except RuntimeWarning as warning:
        raise ConfigError(
            f"{kind.__name__} gives a warning, and this process treats warnings as errors",
            why=text,
            try_="make the field a plain dict, or allow the warning in PYTHONWARNINGS or -W",
        ) from warning


def _check_digest(machine: StateMachine, name: str) -> None:
    """Call `digest` once: nodes call it after every entry, and stop if it fails."""
    what = f"the digest() of {name} returns neither a number nor None"
    hint = "return a hash of the state as an int, or None for no hash"
    try:
        digest = machine.digest()
    except Exception as error:
        raise ConfigError(what, why=_describe(error), try_=hint) from error
    if digest is not None and type(digest) is not int:
        raise ConfigError(what, why=f"it returned {digest!r:.40}", try_=hint)
