"""Leaves out messages that the page does not draw, before they cost anything.

The page draws messages around a turn of the story, and around a write after a silence (`matters` in
page/history.js). At all other times they are nearly everything that nodes log, and tell the page
only how far each node is. For that, the newest message of each kind is enough, ten times a second.

What happens around a message is known when every node has written its lines of that time. So
messages wait here for one round of reading.
"""

from __future__ import annotations

from zraft.cluster.logs.files import LogFile, NewLines
from zraft.web.feed import UNTOLD

AROUND = 3
"""Rounds that belong to a scene of the page: its 60 ms, and what nodes write down late."""
SILENCE = 3
"""Rounds without a write that make the next one worth looking at; the page counts 400 ms."""

_EVENT, _AFTER_MSG = b'"event":"', b'","seq":'  # telemetry writes event, msg and seq in a row
_APPENDS = (b'rpc.sent","msg":"AppendEntries', b'rpc.received","msg":"AppendEntries')
_COMMIT, _OF_FOLLOWER = b"commit.advanced", b'"role":"follower"'
_WRITE = b"entries.appended"
_USUAL = (
    *(_COMMIT, _WRITE, b"request.", b"trace.suppressed"),
    *(name.encode() for name in UNTOLD),
)
"""How events begin that make no scene, besides those messages."""


class Sieve:
    """Chooses lines for `LogFiles.read_new`, which asks once a round."""

    def __init__(self) -> None:
        """Leave out nothing at first."""
        self._waiting: dict[LogFile, list[tuple[bytes, bytes]]] = {}
        self._scene = AROUND
        self._silent = 0

    def choose(self, new: NewLines) -> NewLines:
        """Return what is new; messages come one round later, if at all."""
        self._scene -= 1
        self._silent += 1
        chosen: NewLines = {}
        waiting, self._waiting = self._waiting, {}
        for file, raws in new.items():
            chosen[file], self._waiting[file] = [], []
            for raw in raws:
                if kind := kind_of(raw):
                    self._waiting[file].append((kind, raw))
                else:
                    chosen[file].append(raw)
                    self._look(raw)
        for file, messages in waiting.items():
            kept = [raw for _, raw in messages] if self._scene > 0 else dict(messages).values()
            chosen[file].extend(kept)
        return chosen

    def _look(self, raw: bytes) -> None:
        """See whether the page will draw what happens around a line."""
        start = raw.find(_EVENT) + len(_EVENT)
        if raw.startswith(_WRITE, start):
            if self._silent > SILENCE:
                self._scene = AROUND
            self._silent = 0
        elif not raw.startswith(_USUAL, start):
            self._scene = AROUND


def kind_of(raw: bytes) -> bytes:
    """Return which message a line tells of, without its numbers; nothing if it is to be kept.

    A follower's commit index comes with a message, and the leader's says the same of all.
    """
    start = raw.find(_EVENT) + len(_EVENT)
    if raw.startswith(_APPENDS, start):
        return raw[start : raw.find(_AFTER_MSG, start)]
    return _COMMIT if raw.startswith(_COMMIT, start) and _OF_FOLLOWER in raw else b""
