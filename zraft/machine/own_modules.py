"""Tells the user's own modules from those of libraries, of Python and of zraft."""

import sys
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from types import ModuleType
from typing import Any

_LIBRARY_DIRECTORIES = frozenset({"site-packages", "dist-packages"})

# One process has imported these before a user's class, and another only because of that class.
_OWN_PACKAGES = frozenset(
    "zraft zraft_supervisor zmq msgpack msgspec psutil structlog typer rich bcrypt".split()
)


def imported_modules() -> dict[str, ModuleType]:
    """Return the modules that have a file. Libraries put other things into `sys.modules` too."""
    # It differs in each kind of process, and multiprocessing gives it the second name __mp_main__.
    program = sys.modules.get("__main__")
    entries: dict[Any, ModuleType] = sys.modules.copy()
    return {
        name: module
        for name, module in entries.items()
        if isinstance(name, str) and module is not program and file_of(module)
    }


def own_modules(class_modules: Collection[str]) -> dict[str, ModuleType]:
    """Return the imported modules in the packages of the classes, and those that are no library."""
    users_packages = {name.partition(".")[0] for name in class_modules}
    modules = {}
    for name, module in imported_modules().items():
        if is_own_module(name, str(file_of(module)), users_packages):
            modules[name] = module
    return modules


def is_own_module(name: str, file: str, users_packages: Collection[str]) -> bool:
    """Return whether a module is in one of these packages, or is no library."""
    package = name.partition(".")[0]
    if is_given(package):
        return False
    return package in users_packages or _LIBRARY_DIRECTORIES.isdisjoint(file.split("/"))


def is_given(package: str) -> bool:
    """Return whether a package comes with Python or with zraft."""
    is_platform_data = package.startswith("_sysconfigdata")
    return package in sys.stdlib_module_names or package in _OWN_PACKAGES or is_platform_data


def file_of(module: object) -> Path | None:
    """Return the file of an entry of `sys.modules`, if it has one."""
    file = namespace_of(module).get("__file__")
    return Path(file) if isinstance(file, str) and "\0" not in file else None


def namespace_of(module: object) -> dict[str, Any]:
    """Return the attributes of an entry of `sys.modules`; none if it is no module."""
    # A proxy may raise anything when asked for its class, and cffi's `lib` only claims this one.
    with suppress(Exception):
        if isinstance(module, ModuleType):
            # An ordinary lookup would make a lazy module import more, or run its `__getattr__`.
            return {**object.__getattribute__(module, "__dict__")}
    return {}
