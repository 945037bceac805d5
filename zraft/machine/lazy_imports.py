"""Completes the lazy imports of a user's classes, so that the build covers them.

Otherwise a node would read such a module at the first command that uses it: after an edit that no
deploy has checked, and on each node at another time.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from traceback import walk_tb

from zraft.errors import ConfigError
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
    failed: set[str] = set()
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
            # What the packages above the class offer is for the rest of the application.
            is_above = class_module.startswith(f"{importer}.")
            if file and not is_above and is_own_module(importer, str(file), {package}):
                # Singly, or the first module that lacks a library would hide those after it.
                for part in [(one,) for one in names] if names else [()]:
                    _import_if_possible(importer, name, part, failed)
    finally:
        for name in failed:
            sys.modules.pop(name, None)
        if sys.get_lazy_imports_filter() is record:  # otherwise the module has set its own
            sys.set_lazy_imports_filter(earlier)


def _import_if_possible(importer: str, name: str, names: tuple[str, ...], failed: set[str]) -> None:
    try:
        __import__(name, fromlist=names)
    except ModuleNotFoundError as error:
        # A module that got halfway may raise something else if it runs again. None prevents that.
        for frame, _ in walk_tb(error.__traceback__):
            module = frame.f_globals.get("__name__")
            if frame.f_code.co_name == "<module>" and module and module not in sys.modules:
                sys.modules[module] = None  # type: ignore[assignment]
                failed.add(module)
    except ImportError:
        return  # it may be lazy because only the application has that library
    except SyntaxError:
        raise  # the caller names its file and line
    except (Exception, SystemExit) as error:
        raise ConfigError(
            f"a lazy import of {name} in {importer} fails",
            why=f"nodes complete such imports at their start, and this one raised {error!r}",
            try_="if nodes do not need it, move that import into the function that uses it",
        ) from error
