"""What the traces of the nodes tell of a client's request: where it waited, and how it ended."""

from pathlib import Path
from typing import Any

import msgspec.json

from tests.support.server_bench import ServerBench
from zraft.core.model import MemberId
from zraft.events.writer import Telemetry
from zraft.machine.kv.commands import encode_put
from zraft.node.server.ports import Limits
from zraft.node.server.requests.tracing import RequestTrace

PUT = encode_put(b"k", b"v")


def trace(bench: ServerBench, node: MemberId, directory: Path) -> Telemetry:
    """Trace the requests of one node."""
    directory.mkdir(exist_ok=True)
    telemetry = Telemetry(directory, node=f"n{node}", cluster="c", trace="full")
    hook = RequestTrace(telemetry, lambda member: f"n{member}", lambda: bench.now_ms)
    routing = bench.servers[node].routing
    routing._trace = routing.outcomes.trace = hook
    return telemetry


def told(telemetry: Telemetry, directory: Path) -> list[tuple[Any, ...]]:
    """Return what is in the trace: event, request, index, and place and peer or the code."""
    telemetry.close()
    raw = (directory / "trace.jsonl").read_bytes().splitlines()
    lines = [msgspec.json.decode(line) for line in raw]
    return [
        (line["event"].removeprefix("request."), line["request"], line["index"])
        + ((line["place"], line["peer"]) if "place" in line else (line["code"],))
        for line in lines
        if line["event"] in {"request.taken", "request.answered"}
    ]


def test_a_write_has_one_id_on_every_node(tmp_path: Path) -> None:
    """The follower that forwards and the leader show the client's id, with or without session."""
    bench = ServerBench(3)
    bench.run_for(1000)
    leader, follower = bench.leader(), bench.follower()
    at_follower = trace(bench, follower, tmp_path / "follower")
    at_leader = trace(bench, leader, tmp_path / "leader")
    for _ in range(2):
        bench.request(follower, PUT)
        bench.settle()
    assert told(at_follower, tmp_path / "follower") == [
        ("taken", "00000000-1", 0, "forwarded", f"n{leader}"),
        ("answered", "00000000-1", 2, "OK"),
        ("taken", "00000000-2", 0, "forwarded", f"n{leader}"),
        ("answered", "00000000-2", 3, "OK"),
    ]
    assert told(at_leader, tmp_path / "leader") == [
        ("taken", "00000000-1", 2, "proposed", ""),
        ("answered", "00000000-1", 2, "OK"),
        ("taken", "00000000-2", 3, "proposed", ""),
        ("answered", "00000000-2", 3, "OK"),
    ]


def test_a_write_that_waits_for_a_leader_is_reported_twice(tmp_path: Path) -> None:
    """Once when it has to wait, and once when it goes on; one that is refused was never taken."""
    bench = ServerBench(1, Limits(max_parked_requests=1))
    telemetry = trace(bench, 1, tmp_path)
    bench.request(1, PUT)
    bench.request(1, PUT)
    bench.run_for(1000)
    assert told(telemetry, tmp_path) == [
        ("taken", "00000000-1", 0, "parked", ""),
        ("answered", "00000000-2", 0, "BUSY"),
        ("taken", "00000000-1", 2, "proposed", ""),
        ("answered", "00000000-1", 2, "OK"),
    ]


def test_a_write_without_majority_shows_its_entry(tmp_path: Path) -> None:
    """Nobody knows how it ends, but everybody can look where it would be."""
    bench = ServerBench(3)
    bench.run_for(1000)
    leader = bench.leader()
    telemetry = trace(bench, leader, tmp_path)
    bench.cut = {leader}
    bench.request(leader, PUT, deadline_ms=2000)
    bench.run_for(3000)
    assert told(telemetry, tmp_path) == [
        ("taken", "00000000-1", 2, "proposed", ""),
        ("answered", "00000000-1", 2, "UNKNOWN"),
    ]


def counted(telemetry: Telemetry, directory: Path) -> list[dict[str, Any]]:
    """Return the events that version 0.1.0 had about requests, with their own fields."""
    telemetry.close()
    lines = map(msgspec.json.decode, (directory / "trace.jsonl").read_bytes().splitlines())
    return [
        {name: line[name] for name in ("event", "requests", "peer", "code") if name in line}
        for line in lines
        if line["event"] in {"request.parked", "request.forwarded", "request.rejected"}
    ]


def test_parked_and_rejected_requests_have_events_of_their_own(tmp_path: Path) -> None:
    """Scripts wait for them by name."""
    bench = ServerBench(1, Limits(max_parked_requests=1))
    telemetry = trace(bench, 1, tmp_path)
    bench.request(1, PUT)
    bench.request(1, PUT)
    bench.run_for(1000)
    assert counted(telemetry, tmp_path) == [
        {"event": "request.parked", "requests": 1},
        {"event": "request.rejected", "code": "BUSY"},
    ]


def test_a_forwarded_request_is_rejected_by_the_leader_alone(tmp_path: Path) -> None:
    """The follower only relays the refusal."""
    bench = ServerBench(3)
    bench.run_for(1000)
    leader, follower = bench.leader(), bench.follower()
    at_follower = trace(bench, follower, tmp_path / "follower")
    at_leader = trace(bench, leader, tmp_path / "leader")
    bench.request(follower, PUT[:-1])
    bench.settle()
    assert counted(at_follower, tmp_path / "follower") == [
        {"event": "request.forwarded", "requests": 1, "peer": f"n{leader}"}
    ]
    assert counted(at_leader, tmp_path / "leader") == [
        {"event": "request.rejected", "code": "INVALID"}
    ]
