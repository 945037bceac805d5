"""The trace of a run: a hash of all steps, and the last steps in the notation of `rafttest`.

The hash covers every step with its time, so two runs with the same hash are the same run. Steps are
kept as values. They are turned into bytes for the hash many at a time, and into text only when
needed.
"""

import re
from collections import deque
from hashlib import blake2b
from typing import Any

import msgpack

from zraft.core.messages import Message
from zraft.core.ready import Ready
from zraft.testing.rafttest.notation import message_text, ready_text

STEPS_KEPT = 400
HASHED_AT_ONCE = 512
_PADDING = re.compile(r"[.·]{32,}|\.{4,}")


class Violation(AssertionError):
    """A checked property does not hold; the message says which one, and how."""


class Trace:
    """Hashes every step of a run and keeps the most recent ones."""

    def __init__(self, steps: int = STEPS_KEPT) -> None:
        """Keep the last `steps` steps for display."""
        self._hash = blake2b(digest_size=16)
        self._steps: deque[tuple[int, str, object]] = deque(maxlen=steps)
        self._keep = self._steps.append
        self._unhashed: list[Any] = []
        self._pack = msgpack.Packer(use_bin_type=True, autoreset=True).pack

    def message(self, now_us: int, verb: str, message: Message) -> None:
        """Record that a message was delivered, lost or duplicated."""
        step = (now_us, verb, message)
        self._keep(step)
        self._unhashed.append(step)

    def ready(self, now_us: int, member_id: int, ready: Ready) -> None:
        """Record that a node handles a Ready. `state` records the resulting states."""
        self._keep((now_us, "ready", (member_id, ready)))

    def state(self, *numbers: int) -> None:
        """Add numbers only to the hash; a node does so at the end of each iteration."""
        self._unhashed.append(numbers)
        if len(self._unhashed) >= HASHED_AT_ONCE:
            self._hash_all()

    def step(self, now_us: int, text: str) -> None:
        """Record anything else, as an interaction file shows it."""
        step = (now_us, text, None)
        self._keep(step)
        self._unhashed.append(step)

    def hexdigest(self) -> str:
        """Return the hash of everything so far."""
        self._hash_all()
        return self._hash.hexdigest()

    def _hash_all(self) -> None:
        """Hash the pending steps in one call. They are never mutated, so this can be deferred."""
        self._hash.update(self._pack(self._unhashed))
        self._unhashed.clear()

    def lines(self) -> list[str]:
        """Return the steps that are kept, as text."""
        lines: list[str] = []
        shown_ms = -1
        for now_us, verb, value in self._steps:
            if now_us // 1000 != shown_ms:
                shown_ms = now_us // 1000
                lines.append(f"at {shown_ms}ms")
            if verb == "ready":
                assert isinstance(value, tuple)
                lines += ready_text(value[0], value[1])
            elif value is None:
                lines.append(verb)
            else:
                lines.append(f"{verb} {message_text(value)}")  # type: ignore[arg-type]  # a message
        return [_printable(line) for line in lines]


def _printable(line: str) -> str:
    """Return a line with a dot for each byte of a command that is not text, and short paddings."""
    text = "".join(c if c.isprintable() and c != "\ufffd" else "·" for c in line)
    return _PADDING.sub("…", text)
