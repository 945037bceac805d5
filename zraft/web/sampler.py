"""Sampling of trace lines: drop messages that the dashboard would not draw, before parsing.

The dashboard draws messages around significant events, and around a write after a pause (`matters`
in page/history.js). At all other times, messages are nearly everything that nodes log, and only
show each node's progress. For that, the newest message of each kind is enough, ten times a second.

Whether a message is near such an event is known only when every node has written its lines for that
time. So messages are held back for one round of reading.
"""

from zraft.cluster.logs.files import LogFile, NewLines
from zraft.web.feed import OMITTED_EVENTS

AROUND = 3
"""Rounds kept around a significant event: the dashboard's 60 ms, plus late log writes."""
SILENCE = 3
"""Rounds without a write after which the next one is significant; the dashboard uses 400 ms."""

_EVENT, _AFTER_MSG = b'"event":"', b'","seq":'  # telemetry writes event, msg and seq in a row
_APPENDS = (b'rpc.sent","msg":"AppendEntries', b'rpc.received","msg":"AppendEntries')
_COMMIT, _OF_FOLLOWER = b"commit.advanced", b'"role":"follower"'
_WRITE = b"entries.appended"
_USUAL = (
    *(_COMMIT, _WRITE, b"request.", b"trace.suppressed"),
    *(name.encode() for name in OMITTED_EVENTS),
)
"""Prefixes of events that are not significant, besides the messages."""


class TraceSampler:
    """A line filter for `LogFiles.read_new`, which calls `choose` once a round."""

    def __init__(self) -> None:
        """Keep all lines at first."""
        self._waiting: dict[LogFile, list[tuple[bytes, bytes]]] = {}
        self._scene = AROUND
        self._silent = 0

    def choose(self, new: NewLines) -> NewLines:
        """Return the lines to keep; messages are returned one round later, if at all."""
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
                    self._check_significant(raw)
        for file, messages in waiting.items():
            kept = [raw for _, raw in messages] if self._scene > 0 else dict(messages).values()
            chosen[file].extend(kept)
        return chosen

    def _check_significant(self, raw: bytes) -> None:
        """Start keeping all messages if this line is a significant event."""
        start = raw.find(_EVENT) + len(_EVENT)
        if raw.startswith(_WRITE, start):
            if self._silent > SILENCE:
                self._scene = AROUND
            self._silent = 0
        elif not raw.startswith(_USUAL, start):
            self._scene = AROUND


def kind_of(raw: bytes) -> bytes:
    """Return the kind of message in a line; empty if the line must always be kept.

    A follower's commit index counts as a message, because the leader's line has the same index.
    """
    start = raw.find(_EVENT) + len(_EVENT)
    if raw.startswith(_APPENDS, start):
        return raw[start : raw.find(_AFTER_MSG, start)]
    return _COMMIT if raw.startswith(_COMMIT, start) and _OF_FOLLOWER in raw else b""
