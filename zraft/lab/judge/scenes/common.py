"""What the scenes share: tests for messages, and what a scene needs to know of a node."""

from zraft.lab.judge.dialect import Append, VoteRequest
from zraft.lab.judge.director import Director, Test
from zraft.lab.judge.faults import NotReached
from zraft.lab.judge.record import Message


def of_kind(kind: type, sender: str | None = None, dest: str | None = None) -> Test:
    """Return a test for messages of a kind, and optionally of a sender and a receiver."""
    return lambda one: (
        isinstance(one.raft, kind) and sender in (None, one.sender) and dest in (None, one.dest)
    )


def term_of(message: Message) -> int:
    assert isinstance(message.raft, VoteRequest | Append)
    return message.raft.term


def need_rules(d: Director) -> None:
    if d.dialect.hides_terms:
        raise NotReached("terms", may_be_luck=False)
    if not (d.dialect.shows_leader and d.dialect.shows_entries):
        raise NotReached("names", may_be_luck=False)
    if not d.dialect.is_measured:
        raise NotReached("numbering", may_be_luck=False)


def need_votes(d: Director) -> None:
    if not (d.dialect.shows_leader and d.dialect.winners):
        raise NotReached("names", may_be_luck=False)
