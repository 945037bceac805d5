"""Finds cached bytecode that Python takes for current although its source file has changed.

Python trusts a cache if the source has the same size, and the same time in whole seconds. Both hold
if a script replaces a digit within one second, or if an archive gives all files one time. A node
would then run the old code, while its build describes the new source.
"""

from __future__ import annotations

import warnings
from collections.abc import Iterable
from contextlib import suppress
from importlib.machinery import ModuleSpec, SourceFileLoader
from pathlib import Path

from zraft.machine.own_modules import imported_modules, namespace_of


def drop_stale_bytecode(module_names: Iterable[str]) -> None:
    """Delete the outdated caches of all that is imported of these modules' packages, if allowed."""
    packages = {name.partition(".")[0] for name in module_names}
    for name, module in imported_modules().items():
        spec = namespace_of(module).get("__spec__") if name.partition(".")[0] in packages else None
        if isinstance(spec, ModuleSpec) and isinstance(spec.loader, SourceFileLoader):
            with suppress(OSError):
                if spec.cached and _is_stale(spec.loader, Path(spec.cached)):
                    Path(spec.cached).unlink()


def _is_stale(loader: SourceFileLoader, cache: Path) -> bool:
    source = Path(loader.path)
    # Compiling large libraries takes many seconds. No tool can set a file's ctime back.
    if "site-packages" in source.parts and cache.stat().st_mtime_ns > source.stat().st_ctime_ns:
        return False
    with warnings.catch_warnings(action="ignore"):
        try:
            current = loader.source_to_code(loader.get_data(loader.path), loader.path)
        except SyntaxError:
            return True
        return loader.get_code(loader.name) != current
