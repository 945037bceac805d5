"""Completes the lazy imports of a user's classes, so that the build covers them.

Otherwise a node would read such a module at the first command that uses it: after an edit that no
deploy has checked, and on each node at another time.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager

from zraft.machine.own_modules import file_of, is_own_module


@contextmanager
def completing_lazy_imports(class_module: str) -> Iterator[None]:
    """After the block, import what the user's own modules have imported lazily in it.

    They are not made eager, because a lazy import may be there to break a circle.
    """
    if sys.platform == "emscripten":  # the playground has Python 3.14
        yield
        return
    pending: list[tuple[str, str, tuple[str, ...] | None]] = []
    earlier = sys.get_lazy_imports_filter()
    package = class_module.partition(".")[0]

    def record(importer: str | None, name: str, names: tuple[str, ...] | None) -> bool:
        pending.append((importer or "", name, names))
        return earlier is None or earlier(importer, name, names)

    sys.set_lazy_imports_filter(record)
    try:
        yield
        for importer, name, names in pending:  # it grows meanwhile
            file = file_of(sys.modules.get(importer))
            if file and is_own_module(importer, str(file), {package}):
                _import_if_installed(name, names or (), package)
    finally:
        if sys.get_lazy_imports_filter() is record:  # otherwise the module has set its own
            sys.set_lazy_imports_filter(earlier)


def _import_if_installed(name: str, names: tuple[str, ...], own_package: str) -> None:
    try:
        __import__(name, fromlist=names)
    except ModuleNotFoundError as error:  # a library that only the application needs
        if (error.name or "").partition(".")[0] == own_package:
            raise
