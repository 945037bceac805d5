"""One request across all nodes: events of a simulated cluster in, the picture for people out."""

from collections.abc import Sequence
from typing import Any

import pytest

from zraft.cli.commands.trace import timeline
from zraft.cluster.logs.merge import Line
from zraft.cluster.logs.request_trace import request_steps
from zraft.errors import OutcomeUnknown
from zraft.lab.core_world import CoreWorld
from zraft.lab.world import LabFault, Setup


def lines_of(events: Sequence[dict[str, Any]]) -> list[Line]:
    """Return events as log lines."""
    return [
        Line(event["node"], 1, 1, (place, 0), event["t"] * 1_000_000, "", True, b"", event)
        for place, event in enumerate(events)
    ]


def drawn(events: Sequence[dict[str, Any]]) -> str:
    """Return the picture of each request in these events."""
    requests = dict.fromkeys(event["request"] for event in events if "request" in event)
    lines = lines_of(events)
    return "".join(
        f"\n{line}"
        for number, request in enumerate(requests, 1)
        for line in timeline(f"{number}", request_steps(lines, request), lambda text, style: text)
    )


def elected() -> CoreWorld:
    """Return a world in which n1 leads and each message takes 10 ms."""
    world = CoreWorld(Setup(nodes=5), latency_ms=(10, 10))
    world.campaign("n1")
    world.wait(500)
    assert world.leader() == "n1"
    return world


def test_a_write_through_a_follower() -> None:
    """It goes to the leader, to the disks of a majority, and back the same way."""
    world = elected()
    world.put("color", "red", at="n2", timeout_ms=1000)
    world.wait(100)
    assert (
        drawn(world.events)
        == """
request 1: answered after 40.0 ms
      0.0 ms  n2           gets the request, and forwards it to the leader, n1
     10.0 ms  n1           appends it to its log: entry 2, term 1
     10.0 ms  n1           has it on disk
     10.0 ms  n1           sends it to n2, n3, n4 and n5
     20.0 ms  n2           has it on disk, and acknowledges to n1
     20.0 ms  n3           has it on disk, and acknowledges to n1
     20.0 ms  n4           has it on disk, and acknowledges to n1
     20.0 ms  n5           has it on disk, and acknowledges to n1
     30.0 ms  n1           commits it: a majority has it on disk
     30.0 ms  n1           applies it, and answers n2
     40.0 ms  n2 n3 n4 n5  applied here, too
     40.0 ms  n2           answers the client"""
    )


def test_a_read_at_a_follower() -> None:
    """Only the leader knows what a read must see."""
    world = elected()
    world.put("color", "red", at="n1", timeout_ms=1000)
    world.wait(500)
    before = len(world.events)
    world.get("color", at="n3", timeout_ms=1000, stale=False)
    assert (
        drawn(world.events[before:])
        == """
request 1: answered after 40.0 ms
      0.0 ms  n3  gets the request, and starts a linearizable read
      0.0 ms  n3  asks the leader, n1, for a read index
     30.0 ms  n1  confirms its leadership, and replies to n3
     40.0 ms  n3  answers the client"""
    )


def test_a_write_that_is_thrown_away() -> None:
    """Its leader has no majority. The next leader has another entry in that place."""
    world = elected()
    sides = ("n1", "n2"), ("n3", "n4", "n5")
    links = {(a, b) for side in (sides, sides[::-1]) for a in side[0] for b in side[1]}
    world.inject_fault(LabFault(kind="cut", links=frozenset(links)))
    with pytest.raises(OutcomeUnknown):
        world.put("color", "green", at="n1", timeout_ms=100)
    world.campaign("n3")
    world.wait(500)
    world.put("color", "blue", at="n3", timeout_ms=1000)
    world.heal()
    world.wait(1000)
    assert (
        drawn(world.events)
        == """
request 1: answered after 140.0 ms
      0.0 ms  n1  gets the request, and appends it to its log: entry 2, term 1
      0.0 ms  n1  has it on disk
      0.0 ms  n1  sends it to n2, n3, n4 and n5
      0.0 ms  n1  loses it on the way to n3, n4 and n5
     10.0 ms  n2  has it on disk, and acknowledges to n1
    140.0 ms  n1  answers the client: it may be applied later, or never
   1160.0 ms  n3  becomes the leader in term 2
   1690.0 ms  n1  discards it: the leader, n3, has another entry there
   1690.0 ms  n2  discards it: the leader, n3, has another entry there
request 2: answered after 40.0 ms
      0.0 ms  n3     gets the request, and appends it to its log: entry 3, term 2
      0.0 ms  n3     has it on disk
     20.0 ms  n3     sends it to n1, n2, n4 and n5
     30.0 ms  n4     has it on disk, and acknowledges to n3
     30.0 ms  n5     has it on disk, and acknowledges to n3
     40.0 ms  n3     commits it: a majority has it on disk
     40.0 ms  n3     applies it, and answers the client
     50.0 ms  n4 n5  applied here, too
    530.0 ms  n1     has it on disk, and acknowledges to n3
    530.0 ms  n1     applied here, too
    530.0 ms  n2     has it on disk, and acknowledges to n3
    530.0 ms  n2     applied here, too"""
    )


def test_a_write_that_waits_for_a_leader() -> None:
    """The death and the election in between are part of its story."""
    taken = {"node": "n2", "event": "request.taken", "request": "1f-3"}
    events = [
        {"t": 5, **taken, "place": "parked", "index": 0, "peer": ""},
        {"t": 9, "node": "supervisor", "event": "process.exited", "name": "n4"},
        {"t": 40, "node": "n2", "event": "role.changed", "new": "leader", "term": 2},
        {"t": 41, **taken, "place": "proposed", "index": 9, "peer": "", "term": 2},
        {"t": 60, "node": "n2", "event": "request.repeated", "request": "1f-3", "index": 7},
        {"t": 60, "node": "n2", "event": "request.answered", "request": "1f-3", "index": 7}
        | {"code": "OK"},
        {"t": 61, "node": "n2", "event": "commit.advanced", "old": 9, "new": 10},
        {"t": 70, "node": "n3", "event": "role.changed", "new": "leader", "term": 3},
    ]
    assert (
        drawn(events)
        == """
request 1: answered after 55.0 ms
      0.0 ms  n2  gets the request, and queues it until there is a leader
      4.0 ms  n4  is dead
     35.0 ms  n2  becomes the leader in term 2
     36.0 ms  n2  appends it to its log: entry 9, term 2
     55.0 ms  n2  has applied it before, as entry 7
     55.0 ms  n2  answers the client"""
    )


def test_a_leader_that_is_faster_than_the_line_about_it() -> None:
    """A follower logs a forward after it did so. Yet nothing arrives before it was sent."""
    taken = {"event": "request.taken", "request": "1f-3", "term": 2}
    answered = {"event": "request.answered", "request": "1f-3", "code": "OK", "index": 9}
    events = [
        {"t": 10, "node": "n1", **taken, "place": "proposed", "index": 9, "peer": ""},
        {"t": 12, "node": "n2", **taken, "place": "forwarded", "index": 0, "peer": "n1"},
        {"t": 20, "node": "n1", **answered},
        {"t": 21, "node": "n2", **answered},
    ]
    assert (
        drawn(events)
        == """
request 1: answered after 9.0 ms
      0.0 ms  n2  gets the request, and forwards it to the leader, n1
      0.0 ms  n1  appends it to its log: entry 9, term 2
      8.0 ms  n1  applies it, and answers n2
      9.0 ms  n2  answers the client"""
    )
