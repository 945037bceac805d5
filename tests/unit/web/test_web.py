"""What a host says over HTTP, made of answers that are written down here: no process, no socket."""

import asyncio
import os
from collections.abc import Iterable

import msgspec
import pytest
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.parser import text_string_to_metric_families

from tests.unit.cluster.health.test_conditions import view
from zraft import clock
from zraft.cluster.logs.merge import Line
from zraft.core.model import Command
from zraft.machine.kv.commands import encode_put
from zraft.machine.kv.describe import entry_text
from zraft.protocol.entries import EntryCodec
from zraft.protocol.node import FaultStatus, NodeStatus, PeerStatus, PowerLoss
from zraft.protocol.supervisor import Desired, GatewayRow, LastExit, NodeRow
from zraft.web import health
from zraft.web.app import is_ours
from zraft.web.feed import Feed
from zraft.web.metrics import HostCollector
from zraft.web.poller import HostSample
from zraft.web.recent import ASK_EVERY_MS, CachedCall

Samples = dict[tuple[str, ...], float]


def host(*statuses: NodeStatus | None, desired: Iterable[Desired] = ()) -> HostSample:
    """Return a host whose nodes n1, n2, … say this."""
    names = [f"n{number}" for number in range(1, len(statuses) + 1)]
    wishes = list(desired) or ["up"] * len(names)
    rows = {
        name: NodeRow(name=name, desired=wish, state="running", restarts=2)
        for name, wish in zip(names, wishes, strict=True)
    }
    return HostSample("c", 50, rows, dict(zip(names, statuses, strict=True)))


def samples(*seen: NodeStatus | None) -> Samples:
    """Return what Prometheus would read: values by name and labels, without the cluster."""
    registry = CollectorRegistry()
    registry.register(HostCollector(host(*seen)))
    text = generate_latest(registry).decode()
    found: Samples = {}
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            assert sample.labels.pop("cluster") == "c"
            found[sample.name, *(sample.labels[name] for name in sorted(sample.labels))] = (
                sample.value
            )
    return found


def test_a_host_is_ready_when_every_node_that_should_run_can_serve() -> None:
    """A node that recovers, knows no leader or is far behind is not ready; a stopped one is."""
    leads, lost = view("n1", "n1", 1), view("n2", None, 1)
    behind = msgspec.structs.replace(view("n2", "n1", 1), told_commit=1006)
    enough = msgspec.structs.replace(behind, told_commit=1005)
    assert health.ready(host(leads, enough)) == (True, {"n1": "ready", "n2": "ready"})
    assert health.ready(host(leads, behind)).says["n2"] == "1001 entries behind"
    in_a_burst = msgspec.structs.replace(behind, told_commit=9000, staleness_ms=200)
    assert health.ready(host(leads, in_a_burst)).good
    assert health.ready(host(leads, lost)).says["n2"] == "knows no leader"
    assert health.ready(host(leads, None)) == (False, {"n1": "ready", "n2": "does not answer"})
    assert health.ready(host(leads, None, desired=["up", "down"])) == (True, {"n1": "ready"})
    assert not health.ready(host(None, desired=["down"])).good, "somebody has to serve"


def test_metrics_show_which_gateways_run() -> None:
    sample = host(None, None)
    for name, state in (("n1", "running"), ("n2", "paused")):
        gateway = GatewayRow(url="http://127.0.0.1:2379", state=state)
        sample.rows[name] = msgspec.structs.replace(sample.rows[name], etcd=gateway)
    (up,) = (one for one in HostCollector(sample).collect() if one.name == "zraft_etcd_gateway_up")
    assert {one.labels["node"]: one.value for one in up.samples} == {"n1": 1, "n2": 0}


def test_metrics_show_faults_and_what_a_power_cut_lost() -> None:
    slow = FaultStatus("disk-slow", [], hits=7, left_ms=None)
    counters = {"storage.syncs": 0, "storage.total_sync_us": 0}
    seen = msgspec.structs.replace(view("n1", "n1", 1), node_faults=[slow], counters=counters)
    sample = host(seen)
    loss = PowerLoss(unsynced_bytes=1024, lost_bytes=512, unsynced_names=0, lost_names=0)
    last = LastExit(pid=1, power_loss=loss)
    sample.rows["n1"] = msgspec.structs.replace(sample.rows["n1"], last_exit=last)
    metrics = (one for one in HostCollector(sample).collect() if "_faults_" in one.name)
    assert {one.name: one.samples[0].value for one in metrics} == {
        "zraft_faults_active": 1,
        "zraft_faults_hits": 7,
        "zraft_faults_power_cut_lost_bytes": 512,
    }


def test_metrics_are_what_prometheus_can_read() -> None:
    """Its own parser finds the numbers of the nodes; a silent node has `zraft_up` 0 only."""
    peers = [
        PeerStatus("n2", connected=True, contact_ms=30, round_trip_us=200, clock_ahead_us=-500_000),
        PeerStatus("n3", connected=False, contact_ms=2500),
        PeerStatus("n4", connected=False, contact_ms=9000, voter=False),
    ]
    counters = {
        "leader.changes": 4,
        "proposals.failed": 1,
        "storage.syncs": 10,
        "storage.total_sync_us": 70_000,
        "storage.syncs_over_1ms": 9,
        "storage.syncs_over_2ms": 3,
        "peer.dropped_stale": 2,
        "ctl.dropped.decode": 3,
        "client.dropped.decode": 4,
        "telemetry.dropped_lines": 5,
        "gate.dropped.unknown_key": 6,
        "peer.dropped_key": 7,
    }
    leader = msgspec.structs.replace(view("n1", "n1", 1), peers=peers, counters=counters)
    found = samples(leader, None)
    fsync = "zraft_disk_wal_fsync_duration_seconds"
    expected = {
        ("zraft_up", "n1"): 1,
        ("zraft_up", "n2"): 0,
        ("zraft_process_restarts_total", "n2"): 2,
        ("zraft_server_heartbeat_interval_seconds", "n1"): 0.05,
        ("zraft_server_has_leader", "n1"): 1,
        ("zraft_server_is_leader", "n1"): 1,
        ("zraft_server_leader_changes_seen_total", "n1"): 4,
        ("zraft_server_proposals_committed_total", "n1"): 5,
        ("zraft_server_proposals_failed_total", "n1"): 1,
        (f"{fsync}_bucket", "0.001", "n1"): 1,
        (f"{fsync}_bucket", "0.002", "n1"): 7,
        (f"{fsync}_bucket", "0.004", "n1"): 10,
        (f"{fsync}_bucket", "+Inf", "n1"): 10,
        (f"{fsync}_count", "n1"): 10,
        (f"{fsync}_sum", "n1"): 0.07,
        ("zraft_network_peer_connected", "n1", "n3"): 0,
        ("zraft_network_voter_silence_seconds", "n1", "n3"): 2.5,
        ("zraft_network_frames_dropped_total", "n1", "stale"): 2,
        ("zraft_network_frames_dropped_total", "n1", "decode"): 7,
        ("zraft_auth_refused_total", "n1", "gate", "unknown_key"): 6,
        ("zraft_auth_refused_total", "n1", "peer", "key"): 7,
        ("zraft_network_peer_round_trip_time_seconds", "n1", "n2"): 0.0002,
        ("zraft_clock_offset_seconds", "n1", "n2"): -0.5,
    }
    assert {key: found.get(key) for key in expected} == expected
    assert ("zraft_server_has_leader", "n2") not in found
    assert ("zraft_network_voter_silence_seconds", "n1", "n4") not in found, "it has no vote"
    assert ("zraft_network_frames_dropped_total", "n1", "lines") not in found
    assert ("zraft_clock_offset_seconds", "n1", "n3") not in found, "it never answered"


@pytest.mark.parametrize(
    ("header", "ours"),
    [
        ("127.0.0.1:21099", True),
        ("[::1]:21099", True),
        ("10.0.0.1", True),
        ("localhost:21099", True),
        ("db1.example.com:21099", True),
        (None, True),  # no browser
        ("evil.example:21099", False),
        ("127.0.0.1.evil.example", False),
        ("[::1", False),
        ("", False),
    ],
)
def test_only_requests_for_this_host_are_answered(header: str | None, ours: bool) -> None:
    """A page that has its own name point to this machine gets nothing."""
    assert is_ours(header, {"localhost", "db1.example.com"}) is ours


def test_many_callers_cost_one_query_a_second(monkeypatch: pytest.MonkeyPatch) -> None:
    """Everybody gets the same answer; one who goes away takes it from nobody."""
    now_ms, asked = 5000, 0
    go_on = os.pipe()
    monkeypatch.setattr(clock, "now_ms", lambda: now_ms)

    def ask() -> int:
        nonlocal asked
        asked += 1
        os.read(go_on[0], 1)
        return asked

    async def run() -> None:
        nonlocal now_ms
        recent = CachedCall(ask)
        callers = [asyncio.create_task(recent.get()) for _ in range(100)]
        await asyncio.sleep(0)
        callers.pop().cancel()
        now_ms += 10 * ASK_EVERY_MS  # it takes long: nobody asks a second time meanwhile
        callers.append(asyncio.create_task(recent.get()))
        await asyncio.sleep(0)
        os.write(go_on[1], b"123")
        assert set(await asyncio.gather(*callers)) == {1}
        assert await recent.get() == 2
        now_ms += ASK_EVERY_MS - 1
        assert await recent.get() == 2
        now_ms += 1
        assert await recent.get() == 3

    try:
        asyncio.run(run())
    finally:
        for end in go_on:
            os.close(end)


def lines(*told: dict[str, object]) -> list[Line]:
    """Return log lines of nodes, 1 ms apart if they do not say their time."""
    return [
        Line("n1", 1, 1, (i, 0), int(float(str(one.pop("ms", i))) * 1e6), "", True, b"", one)
        for i, one in enumerate(told, 1)
    ]


def test_of_many_heartbeats_the_page_gets_one_in_a_while() -> None:
    """Those before another event are never lost: a follower's patience begins with the last one."""
    beat = {"event": "rpc.sent", "kind": "AppendEntriesResponse", "peer": "n2", "due_ms": 200}
    beat |= {"epoch": 1, "frame_seq": 1}
    beats = [beat | {"ms": 1000 + 50 * i, "role": "follower", "term": 1} for i in range(41)]
    last = {"event": "election.started", "ms": 3200, "role": "candidate", "term": 2, "seq": 9}
    events = Feed(0).tell(lines(*beats, last))
    assert len(events) < 25
    assert [event["t"] for event in events[-2:]] == [3000, 3200]
    assert events[-2]["due_ms"] == 200
    assert events[-1] == {"t": 3200, "event": "election.started", "role": "candidate", "term": 2}


def test_a_late_line_of_a_killed_node_does_not_follow_its_end():
    end = {"event": "process.exited", "name": "n1", "ms": 9}
    late, again = ({"event": "commit.advanced", "role": "leader", "ms": ms} for ms in (8, 10))
    assert [event["t"] for event in Feed(0).tell(lines(end, late, again))] == [9, 10]


def test_times_of_the_page_never_go_back() -> None:
    """The receiver of a message may write its line first."""
    sent = {"event": "rpc.sent", "ms": 5.2, "role": "leader"}
    events = Feed(0).tell(lines(sent, {"event": "vote.granted", "ms": 5.1, "role": "follower"}))
    assert [event["t"] for event in events] == [5.2, 5.2]


@pytest.mark.parametrize(
    ("command", "text"),
    [
        (encode_put(b"x", b"5"), "x=5"),
        (encode_put(b"\xff", b"<b>"), "\N{REPLACEMENT CHARACTER}=<b>"),
        (b"of another machine", ""),
    ],
)
def test_an_entry_in_a_few_characters(command: bytes, text: str) -> None:
    """Only commands of the built-in store say something."""
    assert entry_text(EntryCodec().encode(Command(command), term=1, log_time_ms=0)) == text
