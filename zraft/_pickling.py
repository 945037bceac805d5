"""The base class of exceptions with constructors of their own."""

__lazy_modules__ = ["typing"]  # only annotations need it, and it would slow `import zraft`

import copyreg
from typing import Any


class PicklableError(Exception):
    """An exception that can be copied, or sent to another process, whatever its constructor takes.

    Python's default calls the constructor with `args`, which fails if it needs other arguments.
    """

    def __reduce__(self) -> tuple[Any, ...]:
        new = copyreg.__newobj__  # type: ignore[attr-defined]  # PEP 307; it skips `__init__`
        return new, (type(self), *self.args), vars(self)
