"""What idle nodes write: few lines for what a timer repeats, and all of them for a viewer."""

import json
from collections import Counter
from itertools import pairwise

import pytest

from zraft.cluster.logs.files import LogFiles
from zraft.core.log import RaftLog
from zraft.core.messages import AppendEntries, AppendEntriesResponse, ReadIndex, RequestVote
from zraft.core.model import Entries, EntryType
from zraft.core.notices import CommitAdvanced, EntriesAppended
from zraft.events.writer import Telemetry
from zraft.machine.kv.commands import encode_put, encode_renew
from zraft.machine.kv.store import KV
from zraft.node.server.tracing import EntryTrace, PeerTrace
from zraft.protocol.entries import pack
from zraft.transport.reports import FrameInfo
from zraft.web.feed import Feed, is_beat


class Follower:
    """The trace of n2, which hears its leader n1 every 50 ms."""

    def __init__(self, directory, mode="auto", **settings):
        self.directory = directory / "n2"
        self.directory.mkdir()
        self.now_ns = 4_000_000_000_000_000_000
        self.frames = 0
        self.telemetry = Telemetry(
            self.directory,
            node="n2",
            cluster="c",
            trace=mode,
            monotonic_ns=lambda: self.now_ns,
            wall_time_ns=lambda: self.now_ns,
            **settings,
        )
        self.telemetry.context = lambda: {"role": "follower", "term": 1, "due_ms": 200}
        self.store = KV()
        self.entries = EntryTrace(self.telemetry, self.store)
        self.entries.log = self.log = RaftLog(Entries(1, [1] * 7, [b""] * 7))
        self.reads = 0
        self.hook = PeerTrace(self.telemetry, "n{}".format, self.entries, lambda: self.reads)

    def trace(self, direction, message, reason=""):
        if self.hook.takes(direction, None if reason else message):
            kind = type(message).__name__
            self.hook(direction, message, FrameInfo(kind, 1, 1, 0, self.frames, 60, reason))

    def replicate(self, kind, body):
        last, payloads = self.log.last_index, [pack((kind, 1, 0, 0, 0, 0, body))]
        entries = Entries(last + 1, [1], payloads)
        self.trace("received", AppendEntries(1, 2, 1, last, 1, last, 0, entries))
        self.log.append([1], payloads)
        self.entries.notice(EntriesAppended(last + 1, last + 1, 1, ((1, 1),)))
        self.entries.notice(CommitAdvanced(last, last + 1))
        self.hear(20, last=last + 1)

    def ask_for_votes(self, rounds, *, pre_vote=True):
        for number in range(rounds):
            self.now_ns += 500_000_000
            reason = ("timeout", "hint")[number % 2]
            self.telemetry.emit("election.started", term=2, pre_vote=pre_vote, reason=reason)

    def hear(self, rounds, *, last=7, terms=(), ok=True):
        entries = Entries(last + 1, [*terms], [b""] * len(terms))
        for _ in range(rounds):
            self.now_ns += 50_000_000
            self.frames += 1
            append = AppendEntries(1, 2, 1, last, 1, last, self.frames, entries)
            response = AppendEntriesResponse(2, 1, 1, ok, last + len(terms), 0, 0, self.frames)
            self.trace("received", append)
            self.trace("sent", response)

    def lines(self, file="trace.jsonl"):
        self.telemetry.close()
        return [*map(json.loads, (self.directory / file).read_text().splitlines())]


def test_an_idle_minute_takes_few_lines_that_count_every_heartbeat(tmp_path):
    node = Follower(tmp_path)
    node.hear(1200)
    lines = node.lines()
    assert len(lines) <= 2 * 5
    counts = Counter()
    for line in lines:
        counts[line["event"]] += 1 + line.get("skipped", 0)
    assert counts == {"rpc.received": 1200, "rpc.sent": 1200}
    assert [line["seq"] for line in lines] == sorted(line["seq"] for line in lines)


def test_the_last_heartbeat_before_an_event_is_written(tmp_path):
    node = Follower(tmp_path)
    node.hear(17)
    node.telemetry.emit("node.ready", elapsed_ms=1)
    node.hear(5)
    assert [line["frame_seq"] for line in node.lines()] == [1, 1, 17, 17, 22, 22]


@pytest.mark.parametrize("change", [{"terms": [1]}, {"ok": False}])
def test_entries_and_refusals_are_never_left_out(tmp_path, change):
    node = Follower(tmp_path)
    node.hear(10, **change)
    event = "rpc.received" if "terms" in change else "rpc.sent"
    assert sum(line["event"] == event for line in node.lines()) == 10


def test_full_leaves_nothing_out(tmp_path):
    node = Follower(tmp_path, "full")
    node.hear(100)
    assert len(node.lines()) == 200


def test_a_viewer_gets_every_heartbeat_until_it_leaves(tmp_path):
    node = Follower(tmp_path)
    node.telemetry.watch("auto", 3000)
    node.hear(400)
    frames = [line["frame_seq"] for line in node.lines() if line["event"] == "rpc.sent"]
    assert frames[:60] == [*range(1, 61)]
    assert len(frames) < 100


def test_the_page_sees_regular_heartbeats_in_an_idle_trace(tmp_path):
    node = Follower(tmp_path)
    began_ns = node.now_ns
    node.hear(200)
    node.lines()
    files = LogFiles(tmp_path, None)
    lines, _ = files.tails(1 << 20)
    files.close()
    times = [event["t"] for event in Feed(began_ns).tell(lines) if is_beat(event)]
    assert times[-1] > 9800
    assert all(0 < later - earlier <= 150 for earlier, later in pairwise(times))


def events_in(lines):
    return sum(1 + line.get("skipped", 0) for line in lines)


def test_a_watch_a_dead_peer_and_pre_votes_take_few_lines(tmp_path):
    node = Follower(tmp_path)
    for number in range(300):
        node.hear(1)
        node.trace("sent", ReadIndex(2, 1, 1, number))
        node.trace("sent", RequestVote(2, 1, 1, True, 2, 7, 1))
        node.trace("dropped", AppendEntries(2, 1, 1, 7, 1, 7, number, Entries(8, [1], [b""])), "x")
    lines = node.lines()
    assert (len(lines), events_in(lines)) == (10, 1500)


def test_real_votes_and_the_reads_of_clients_keep_their_messages(tmp_path):
    node = Follower(tmp_path)
    for number in range(5):
        node.reads += 1
        node.trace("sent", ReadIndex(2, 1, 1, number))
    for _ in range(5):
        node.trace("dropped", RequestVote(2, 1, 1, False, 1, 7, 1), "x")
    assert len(node.lines()) == 10


def test_requests_end_no_run_and_leave_the_file_in_order(tmp_path):
    node = Follower(tmp_path)
    for _ in range(10):
        node.telemetry.trace("request.parked", requests=1)
        node.hear(10)
    lines = node.lines()
    assert (len(lines), events_in(lines)) == (14, 210)
    assert lines == sorted(lines, key=lambda line: line["seq"])


def test_the_upkeep_of_leases_is_folded_and_a_write_among_it_is_not(tmp_path, monkeypatch):
    monkeypatch.setattr(KV, "next_expiry_ms", lambda _: 1)
    node = Follower(tmp_path)
    for _ in range(2):
        for leases in (1, 2, 14, 15):
            node.replicate(EntryType.BARRIER, b"")
            node.replicate(EntryType.COMMAND, encode_renew([5] * leases))
        node.replicate(EntryType.COMMAND, encode_put(b"a", b"1"))
    lines = node.lines()
    for field in ("first_index", "new"):
        runs = [(line[field], line.get("skipped")) for line in lines if field in line]
        assert runs[-3:] == [(16, None), (24, 7), (25, None)]
    assert len(lines) < 35


@pytest.mark.parametrize("mode", ["auto", "off"])
def test_a_long_run_of_the_log_gets_a_line_a_minute_and_the_trace_the_rest(tmp_path, mode):
    node = Follower(tmp_path, mode)
    node.ask_for_votes(41 + 240)
    logged, traced = node.lines("log.jsonl"), node.lines()
    assert [line.get("skipped") for line in logged] == [*[None] * 41, 119, 119]
    assert sorted(line["seq"] for line in logged + traced) == [*range(1, 282)]
    assert traced[0].keys() == logged[0].keys() == logged[-1].keys() - {"skipped"}
    assert traced[0]["level"] == "info"


@pytest.mark.parametrize(("mode", "pre_vote"), [("full", True), ("auto", False)])
def test_full_and_real_votes_keep_each_line_of_the_log(tmp_path, mode, pre_vote):
    node = Follower(tmp_path, mode)
    node.ask_for_votes(60, pre_vote=pre_vote)
    assert len(node.lines("log.jsonl")) == 60


def test_a_pause_or_a_change_begins_a_new_run(tmp_path):
    node = Follower(tmp_path)
    node.ask_for_votes(50)
    node.now_ns += 16_000_000_000
    node.ask_for_votes(50)
    node.telemetry.emit("peer.down", peer="n3", incarnation=1)
    node.ask_for_votes(50)
    assert len(node.lines("log.jsonl")) == 3 * 41 + 1
