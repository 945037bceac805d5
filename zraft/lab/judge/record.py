"""The messages and events of a run.

A *position* is an index into the record. It orders all that the judge saw or did, and the rules
use nothing else: if a request arrived after the judge saw a message of its receiver, the answer
comes from a later state than that message. Two messages of one node prove no order, because its
threads may overtake each other.
"""

from dataclasses import dataclass
from typing import NamedTuple

from zraft.lab.exercises.wording import Text
from zraft.lab.judge.dialect import RaftMessage

Link = tuple[str, str]


@dataclass(slots=True, eq=False)
class Message:
    """One line that a node or a client has sent."""

    position: int
    at_ms: int
    sender: str  # whose pipe it came from: a forwarded request keeps its client as `src`
    life: int  # how often the sender had been started
    dest: str
    line: bytes
    type: str
    msg_id: int | str | None  # only of a request
    raft: RaftMessage | None = None
    request: Message | None = None  # the one that it answers, if that is certain
    arrived: int | None = None  # the position of its first delivery


class Sent(NamedTuple):
    """A message has left its sender."""

    at_ms: int
    message: Message


class Delivered(NamedTuple):
    """A message was written to its receiver, which reads it at some later time."""

    at_ms: int
    message: Message


class Started(NamedTuple):
    """A node has answered `init`."""

    at_ms: int
    node: str


class Killed(NamedTuple):
    """The judge has killed a node."""

    at_ms: int
    node: str


class Rewired(NamedTuple):
    """From now on, exactly these links are cut."""

    at_ms: int
    cuts: frozenset[Link]


class Step(NamedTuple):
    """What the stage does next, in words."""

    at_ms: int
    text: Text


Event = Sent | Delivered | Started | Killed | Rewired | Step
