"""The definition of an event: its stream, level, fields and meaning."""

from typing import Literal, NamedTuple, Protocol

Stream = Literal["log", "trace"]
Level = Literal["debug", "info", "warning", "error"]

RESERVED_FIELDS = frozenset(
    {"ts", "level", "event", "msg", "cluster", "node", "pid", "inc", "seq", "mono_ns", "v"}
)
"""Keys that every line has; no event may use them for a field."""

CONTEXT_FIELDS = ("role", "term", "own_term", "due_ms", "leader", "commit", "applied", "last")
"""What a node adds to each line; an event's own field of the same name takes precedence.

So `term` may be the proposed term of a pre-vote; `own_term` is always the node's. `due_ms` is the
time until its election timeout; a leader has none.
"""


class EventSpec(NamedTuple):
    """One event: where it is written, its level, its fields, and its meaning.

    `template` turns the fields into the sentence `msg` (`str.format_map`). The fields `optional`
    are there only if they apply: an answer to a vote has no entries.
    """

    stream: Stream
    level: Level
    fields: tuple[str, ...]
    template: str
    meaning: str
    optional: tuple[str, ...] = ()


class EventReporter(Protocol):
    """A callable that logs an event, such as `Telemetry.emit`."""

    def __call__(self, event: str, /, **fields: object) -> None:
        """Log one event of the catalog."""
        ...


def log_event(
    level: Level, fields: str, template: str, meaning: str, optional: str = ""
) -> EventSpec:
    """Return an event of the stream `log`; `fields` are separated by spaces."""
    return EventSpec(
        "log", level, tuple(fields.split()), template, meaning, tuple(optional.split())
    )


def trace_event(fields: str, template: str, meaning: str, optional: str = "") -> EventSpec:
    """Return an event of the stream `trace`, whose events all have the level debug."""
    names = tuple(fields.split())
    return EventSpec("trace", "debug", names, template, meaning, tuple(optional.split()))
