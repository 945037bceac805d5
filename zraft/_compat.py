"""The import hook that keeps the import paths and names of released versions working.

`zraft._moved` says where each of them is today. Using one gives a `DeprecationWarning`.
"""

from __future__ import annotations

import sys
import warnings
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from types import CodeType, ModuleType
from typing import Any

from zraft._moved import MODULES, NAMES


def moved_name(module: str, name: str) -> object:
    """Return what `module` used to call `name`, for a module's `__getattr__`."""
    target = NAMES.get(module, {}).get(name)
    if target is None:
        raise AttributeError(f"module {module!r} has no attribute {name!r}")
    new_module, _, new_name = target.rpartition(":")
    new_module = new_module or module
    message = f"{module}.{name} has moved: use {new_module}.{new_name}"
    warnings.warn(message, DeprecationWarning, stacklevel=3)
    return getattr(import_module(new_module), new_name)


class MovedFinder:
    """Finds the modules that moved or lost a name.

    It stands first in `sys.meta_path`. Otherwise Python would find the files of a renamed package
    under their old paths too, and load them twice.
    """

    def find_spec(self, name: str, path: Any = None, target: object = None) -> ModuleSpec | None:
        """Return a spec if the tables name the module."""
        if name in MODULES:
            return ModuleSpec(name, _AliasLoader())  # type: ignore[arg-type]
        spec = PathFinder.find_spec(name, path) if name in NAMES else None
        if spec is not None:
            spec.loader = _OldNamesLoader(spec.loader)  # type: ignore[assignment]
        return spec


class _AliasLoader:
    """Makes an old path a second name of today's module, so that both have the same classes."""

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python make an empty module, which `exec_module` replaces."""

    def exec_module(self, module: ModuleType) -> None:
        old, new = module.__name__, MODULES[module.__name__]
        warnings.warn(f"{old} has moved: import {new}", DeprecationWarning, stacklevel=2)
        sys.modules[old] = import_module(new)

    def get_code(self, name: str) -> CodeType:
        """Serve `python -m OLD_PATH`."""
        source = f"import runpy; runpy.run_module({MODULES[name]!r}, None, '__main__', True)"
        return compile(source, name, "exec")


class _OldNamesLoader:
    """Gives a module a `__getattr__` for its old names, then hands over to the real loader."""

    def __init__(self, loader: Any) -> None:
        self._loader = loader

    def __getattr__(self, name: str) -> object:
        return getattr(self._loader, name)

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        spec.loader = self._loader
        module = ModuleType(spec.name)
        vars(module)["__getattr__"] = lambda name: moved_name(spec.name, name)
        return module
