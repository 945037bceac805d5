"""Warnings that wait until it is known how a command with `--json` ends.

A script parses stderr after a failure, so there they become a part of the error's document.
However else the command ends, they are written as they are.
"""

import os
import signal
from collections.abc import Callable
from contextlib import suppress
from types import FrameType

_ENDING = [one for one in signal.Signals if one.name in {"SIGTERM", "SIGHUP"}]  # Windows has one
"""They come from `timeout`, a cancelled job of a pipeline, or a lost connection."""


class _Warning(str):
    """Tells a held warning from an exception's other notes."""

    __slots__ = ()


class HeldWarnings:
    """The held warnings of one command."""

    def __init__(self, write: Callable[[str], None]) -> None:
        self.texts: list[str] = []
        self._write = write

    def add(self, text: str) -> None:
        """Hold a warning."""
        self.texts.append(text)
        if os.getpid() != 1:  # these signals do not end a container's first process
            _replace_handlers(signal.SIG_DFL, self._write_and_die)

    def write(self) -> None:
        """Write them, now that no error will take them."""
        while self.texts:
            self._write(self.texts.pop(0))
        _replace_handlers(self._write_and_die, signal.SIG_DFL)

    def attach_to(self, error: Exception) -> None:
        """Let them travel with an exception, whose report asks `why_with_warnings`."""
        while self.texts:
            error.add_note(_Warning(f"warning: {self.texts.pop(0)}"))

    def _write_and_die(self, number: int, _frame: FrameType | None) -> None:
        signal.signal(number, signal.SIG_DFL)  # a second one need not wait for a full pipe
        try:
            self.write()
        finally:
            signal.raise_signal(number)


def why_with_warnings(why: str, error: BaseException) -> str:
    """Return the `why` of a report, followed by the warnings that are attached to its exception."""
    warnings = [note for note in getattr(error, "__notes__", ()) if type(note) is _Warning]
    return "\n".join(filter(None, [why, *warnings]))


def _replace_handlers(old: object, new: signal.Handlers | Callable[..., None]) -> None:
    for number in _ENDING:
        if signal.getsignal(number) == old:
            with suppress(ValueError):  # not in the main thread
                signal.signal(number, new)
