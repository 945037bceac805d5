"""Which of a cluster's lines the page's stream is made of."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from zraft.cluster.logs.files import LogFile
from zraft.events.writer import Telemetry
from zraft.web.sampler import AROUND, SILENCE, TraceSampler

APPEND = {"kind": "AppendEntries", "message_term": 1, "epoch": 1, "bytes": 70, "heartbeat": False}
ANSWER = APPEND | {"kind": "AppendEntriesResponse"}
LOST = {"kind": "RequestVote", "message_term": 1, "epoch": 1}


class Node:
    """A node's trace, and the sieve that reads it."""

    def __init__(self, directory: Path) -> None:
        """Begin when nothing has happened for a while."""
        self.telemetry = Telemetry(directory, node="n1", cluster="c", trace="full")
        self.telemetry.context = lambda: {"role": "leader"}
        self._file = LogFile(directory / "trace.jsonl", "n1", "")
        self._sieve = TraceSampler()
        for _ in range(AROUND):
            self.read()

    def say(self, event: str, **fields: object) -> None:
        """Write a line."""
        self.telemetry.emit(event, **fields)

    def send(self, *numbers: int) -> None:
        """Send messages to two peers."""
        for number in numbers:
            for peer in ("n2", "n3"):
                self.say("rpc.sent", peer=peer, frame_seq=number, **APPEND)
                self.say("rpc.received", peer=peer, frame_seq=number, **ANSWER)

    def read(self) -> list[object]:
        """Return what the sieve passes on in the next round: numbers of messages, or events."""
        self.telemetry.write_out()
        chosen = self._sieve.choose({self._file: self._file.read_raw()})
        lines = self._file.parse(chosen[self._file])
        return [line.fields.get("frame_seq", line.fields["event"]) for line in lines]

    def close(self) -> None:
        """Close the file on both sides."""
        self.telemetry.close()
        self._file.close()


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    """Yield a node that writes into an empty directory."""
    with closing(Node(tmp_path)) as one:
        yield one


def append(node: Node, index: int) -> None:
    """Write an entry."""
    node.say("entries.appended", first_index=index, last_index=index, peer="n1", terms=[[1, 1]])


@pytest.mark.slow
def test_of_messages_that_nobody_sees_the_newest_are_enough(node: Node) -> None:
    """One of each kind, to and from each peer: they say how far everybody is."""
    node.send(1, 2, 3)
    assert node.read() == []
    node.send(4)
    assert node.read() == [3] * 4
    assert node.read() == [4] * 4


def test_around_an_event_every_message_counts(node: Node) -> None:
    """Also those that were read just before: another node may write its lines later."""
    node.send(1, 2)
    assert node.read() == []
    node.say("rpc.dropped", peer="n2", reason="sent_dropped", frame_seq=9, **LOST)
    node.send(3, 4)
    assert len(node.read()) == 1 + 8
    assert len(node.read()) == 8


def test_a_write_after_a_silence_is_drawn(node: Node) -> None:
    """The next ones, right after it, are not."""
    for _ in range(SILENCE):
        node.read()
    append(node, 1)
    node.send(1, 2)
    assert node.read() == ["entries.appended"]
    assert len(node.read()) == 8
    for index in range(2, 10):
        append(node, index)
        node.send(1, 2)
        node.read()
    assert node.read() == [2] * 4
