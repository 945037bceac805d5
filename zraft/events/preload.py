"""A quicker import of structlog, for the processes that run nothing but zraft's own code.

structlog imports `rich` and `colorama` for its development renderer, `asyncio` for its async
methods and `greenlet` for its old contexts, which take longer than structlog itself. Hiding them
changes structlog for the whole process. So only entry points do it, and not that of a node with a
user's class.
"""

import sys
from importlib import import_module
from types import ModuleType
from typing import Any


class _ImportedOnUse(ModuleType):
    """A placeholder in `sys.modules` that imports the real module on first use."""

    def __bool__(self) -> bool:
        """Seem absent to `logging`, which asks asyncio for the current task."""
        return False

    def __getattr__(self, name: str) -> object:
        if sys.modules.get(self.__name__) is self:
            del sys.modules[self.__name__]
        return getattr(import_module(self.__name__), name)


def preload_structlog() -> None:
    """Import structlog without those packages, unless the process has them already."""
    # None means "cannot be imported".
    stand_ins: dict[str, Any] = dict.fromkeys(("rich", "colorama", "greenlet"))
    stand_ins["asyncio"] = _ImportedOnUse("asyncio")
    for name, stand_in in stand_ins.items():
        sys.modules.setdefault(name, stand_in)
    try:
        import_module("structlog")
    finally:
        for name, stand_in in stand_ins.items():
            if sys.modules[name] is stand_in:
                del sys.modules[name]
