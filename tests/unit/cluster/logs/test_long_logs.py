"""Long logs: the commands give what reading all of them would give, in bounded memory."""

import json
import random
import tracemalloc
from contextlib import closing

import pytest

from tests.unit.cli.commands.test_logs import cluster, record, tail, write
from tests.unit.cluster.logs.test_remote import Host
from zraft.cli.commands.logs import verbs as logs
from zraft.cli.main import main
from zraft.cli.recordings import building
from zraft.cluster.logs import blocks as logblocks
from zraft.cluster.logs import files as logfiles
from zraft.cluster.logs import streams as logstreams
from zraft.cluster.logs.files import LogFiles
from zraft.cluster.logs.heartbeats import HeartbeatClassifier
from zraft.cluster.logs.merge import Merger
from zraft.cluster.logs.remote import RemoteLogs
from zraft.cluster.logs.search import Filters, search
from zraft.web.export import packed_in
from zraft.web.feed import is_beat

__all__ = ["cluster"]

MIB = 1 << 20


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch):
    """Make a few hundred lines many blocks."""
    monkeypatch.setattr(logstreams, "BLOCK_BYTES", 3000)


class Traffic:
    """Writes the logs of the leader n1 and its follower n2."""

    def __init__(self, directory):
        self.directory = directory
        self.at_ms = 0
        self.lines = {}

    def say(self, node, event, stream="trace.jsonl", **fields):
        self.at_ms += 1
        level = "debug" if stream == "trace.jsonl" else "info"
        line = record(node, self.at_ms, self.at_ms, event, level=level, **fields)
        self.lines.setdefault(self.directory / node / stream, []).append(line)

    def rounds(self, count, *, heartbeat=True):
        for _ in range(count):
            link = {"epoch": 0, "frame_seq": self.at_ms}
            append = {"kind": "AppendEntries", "heartbeat": heartbeat, **link}
            response = {"kind": "AppendEntriesResponse", "heartbeat": False, **link}
            self.say("n1", "rpc.sent", peer="n2", **append)
            self.say("n2", "rpc.received", peer="n1", **append)
            self.say("n2", "rpc.sent", peer="n1", **response)
            self.say("n1", "rpc.received", peer="n2", **response)

    def save(self):
        """Write each log as three files."""
        for path, lines in self.lines.items():
            third = len(lines) // 3
            write(path.with_name(f"{path.name}.2"), *lines[:third])
            write(path.with_name(f"{path.name}.1"), *lines[third : 2 * third])
            write(path, *lines[2 * third :])


def seqs_of(printed):
    return [json.loads(line)["seq"] for line in printed]


def rotate(path):
    for number in (2, 1):
        if (older := path.with_name(f"{path.name}.{number}")).exists():
            older.rename(path.with_name(f"{path.name}.{number + 1}"))
    path.rename(path.with_name(f"{path.name}.1"))


@pytest.mark.ci_cases(2)
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_a_search_finds_what_reading_everything_finds(cluster, capsys, monkeypatch, seed):
    monkeypatch.setattr("zraft.cli.commands.logs.printer.HELD_LINES", 30)
    rng, traffic = random.Random(seed), Traffic(cluster)
    for _ in range(25):
        traffic.rounds(rng.choice([0, 1, 3, 20]))
        traffic.rounds(rng.choice([0, 1]), heartbeat=False)
        if rng.random() < 0.5:
            traffic.say(
                rng.choice(["n1", "n2"]), "election.won", "log.jsonl", term=rng.randrange(3)
            )
    traffic.save()
    merger, beats = Merger(), HeartbeatClassifier()
    with closing(LogFiles(cluster, None)) as files:
        merger.add(files.tails(1 << 30)[0])
    everything = [(line.fields, beats.is_one(line)) for line in merger.drain()]
    assert len(everything) == traffic.at_ms
    for flags, wanted in [
        ([], lambda _, beat: not beat),
        (["--heartbeats"], lambda *_: True),
        (["-e", "rpc.received"], lambda line, beat: line["event"] == "rpc.received" and not beat),
        (["--term", "1"], lambda line, _: line["term"] == 1),
        (["--where", "node == 'n2'"], lambda line, beat: line["node"] == "n2" and not beat),
    ]:
        expected = [line["seq"] for line, beat in everything if wanted(line, beat)]
        for count in (3, 45, 100_000):
            assert seqs_of(tail(capsys, "--json", "-n", str(count), *flags)) == expected[-count:]
    hidden = sum(beat for _, beat in everything)
    assert f" {hidden} heartbeats hidden" in tail(capsys, "--since", "1h")[-1]


@pytest.fixture(autouse=True)
def no_nodes_are_asked(monkeypatch):
    """The cluster of these tests does not run."""
    monkeypatch.setattr(logs.TraceRequests, "renew", lambda _: False)


def test_a_plain_tail_says_where_it_stopped(cluster, capsys, monkeypatch):
    monkeypatch.setattr(logs, "PLAIN_TRACE_BYTES", 20_000)
    traffic = Traffic(cluster)
    traffic.say("n1", "election.won", "log.jsonl")
    traffic.rounds(1, heartbeat=False)
    traffic.rounds(100)
    traffic.save()
    assert main(["logs", "tail", "--json", "--quiet"]) == 0
    printed = capsys.readouterr()
    assert seqs_of(printed.out.splitlines()) == [1]
    assert "were not searched" in printed.err
    assert main(["logs", "tail", "--json", *printed.err.split()[-2:]]) == 0
    printed = capsys.readouterr()
    assert (seqs_of(printed.out.splitlines()), printed.err) == ([1, 2, 3, 4, 5], "")


@pytest.mark.ci_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize(
    "words",
    [
        "logs tail",
        "logs tail -l debug",
        "logs tail --since 1h --heartbeats --field node",
        "logs wait rpc.sent --since 1h",
        "trace 1f-3",
        "dashboard export FILE",
    ],
)
def test_memory_does_not_grow_with_the_logs(cluster, monkeypatch, words):
    monkeypatch.setattr(logblocks, "HELD_LINES", 100)
    monkeypatch.setattr(building, "IDLE_BYTES", 100_000)
    traffic = Traffic(cluster)
    traffic.say("n1", "request.taken", request="1f-3", place="proposed", index=3, peer="")
    traffic.rounds(1500)
    traffic.save()
    arguments = words.replace("FILE", str(cluster / "run.html")).split()
    assert main(arguments) == 0  # imports what it needs
    tracemalloc.start()
    try:
        assert main(arguments) == 0
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes < 5 << 20  # the parsed lines take 14 MB


def test_an_old_request_is_found_and_its_later_outcome(cluster, capsys):
    traffic = Traffic(cluster)
    traffic.say("n1", "request.taken", request="1f-3", place="proposed", index=3, peer="")
    traffic.say("n1", "request.answered", request="1f-3", index=3, code="UNKNOWN", elapsed_ms=1)
    traffic.rounds(600)
    traffic.say("n1", "entries.truncated", first_index=3, peer="n2")
    traffic.rounds(20)
    traffic.save()
    assert main(["trace", "1f-3", "--field", "step"]) == 0
    assert capsys.readouterr().out.split() == ["proposed", "answered", "truncated"]


@pytest.mark.parametrize(("most", "more"), [(1000, False), (50, True)])
def test_an_export_says_what_it_left_out(cluster, capsys, monkeypatch, most, more):
    monkeypatch.setattr(building, "MAX_EVENTS", most)
    monkeypatch.setattr(building, "IDLE_BYTES", 20_000)
    traffic = Traffic(cluster)
    traffic.say("n1", "election.won", "log.jsonl")
    traffic.rounds(30, heartbeat=False)
    traffic.rounds(200)
    traffic.save()
    assert main(["dashboard", "export", str(cluster / "run.html"), "--json"]) == 0
    document = json.loads(capsys.readouterr().out)
    assert (document["more"], document["more_heartbeats"]) == (more, True)
    events = json.loads(packed_in((cluster / "run.html").read_text()))["events"]
    assert any(event["event"] == "election.won" for event in events)


def test_a_reader_that_fell_behind_catches_up_across_rotations(cluster, monkeypatch):
    monkeypatch.setattr(logfiles, "BACKLOG_BYTES", 1000)
    path = write(cluster / "n1" / "log.jsonl", record("n1", 0, 0))
    with closing(LogFiles(cluster, None)) as files:
        files.streams()
        for first in (1, 101, 201):
            write(path, *(record("n1", n, n) for n in range(first, first + 100)))
            rotate(path)
        write(path, record("n1", 301, 301))
        merger = Merger()
        lines = [*logblocks.read_new(files, merger), *merger.drain()]
        assert [line.position[0] for line in lines] == [*range(1, 302)]
        assert (files.take_gaps(), files.read_new()) == ([], [])


def test_rotation_during_a_search_loses_nothing_and_deletion_is_reported(cluster):
    path = write(cluster / "n1" / "log.jsonl", *(record("n1", n, n) for n in range(50)))
    with closing(LogFiles(cluster, None)) as files:
        blocks = search(files.streams(), Filters(), count=None, heartbeats=True).blocks
        rotate(path)
        write(path, record("n1", 50, 50))
        assert [line.position[0] for line in blocks.lines()] == [*range(50)]
        path.with_name("log.jsonl.1").unlink()
        assert [*blocks.lines()] == []
        assert files.take_gaps() == ["n1/log.jsonl"]


def test_long_and_unfinished_lines_stay_whole(cluster):
    long = record("n1", 2, 2, text="x" * 20_000)
    path = write(cluster / "n1" / "log.jsonl", record("n1", 1, 1), long)
    with path.open("a") as file:
        file.write(record("n1", 3, 3, text="y" * 5000))
    with closing(LogFiles(cluster, None)) as files:
        blocks = search(files.streams(), Filters(), count=None, heartbeats=True).blocks
        assert [line.position for line in blocks.lines()] == [(1, 0), (2, 0)]
        write(path, "")
        assert [line.position for line in files.read_new()] == [(3, 0)]


@pytest.mark.slow
def test_another_host_is_read_only_as_far_as_needed(tmp_path):
    traffic = Traffic(tmp_path)
    traffic.rounds(300, heartbeat=False)
    traffic.save()
    for node in ("n1", "n2"):
        (tmp_path / node / "member.json").write_text("{}")
    host = Host(tmp_path)
    remote = RemoteLogs(host, None, lambda *_: None)
    last = search(remote.streams(), Filters(), count=5, heartbeats=False).blocks
    assert [line.position[0] for line in last.lines()][-5:] == [*range(1196, 1201)]
    assert host.questions < 15
    streams = remote.streams()
    whole = search(streams, Filters(), count=None, heartbeats=False).blocks
    assert [line.position[0] for line in whole.lines()] == [*range(1, 1201)]
    host.silent = True
    assert [*whole.lines()] == []
    assert all(stream.incomplete for stream in streams)


def test_since_reaches_back_before_the_last_boot(cluster, capsys):
    old = record("n1", 1, 1, ts="2001-01-01T00:00:00.000000Z", pid=1)
    write(cluster / "n1" / "log.jsonl", old, record("n1", 2, 2))
    assert seqs_of(tail(capsys, "--json", "--since", "1h")) == [2]
    with closing(LogFiles(cluster, None)) as files:
        filters = Filters(since_ns=-(10**19))
        lines = search(files.streams(), filters, count=None, heartbeats=True).blocks.lines()
        assert [line.position[0] for line in lines if filters.wants(line)] == [1, 2]


@pytest.mark.parametrize("event", ["request.forwarded", "request.parked", "request.rejected"])
def test_events_of_the_first_release_are_found(cluster, capsys, event):
    write(cluster / "n1" / "trace.jsonl", record("n1", 1, 1, event, level="debug", requests=2))
    assert seqs_of(tail(capsys, "--json", "-e", event, "--where", "requests == 2")) == [1]


def test_a_plain_tail_stops_within_a_block_of_its_limit(cluster, capsys, monkeypatch):
    lines = [record("n1", seq, seq, "rpc.sent", level="debug") for seq in range(1, 21)]
    size_bytes = write(cluster / "n1" / "trace.jsonl", *lines).stat().st_size
    for limit_bytes in (size_bytes, size_bytes - logstreams.BLOCK_BYTES):
        monkeypatch.setattr(logs, "PLAIN_TRACE_BYTES", limit_bytes)
        assert main(["logs", "tail", "--json"]) == 0
        printed, is_whole = capsys.readouterr(), limit_bytes == size_bytes
        assert (len(printed.out.splitlines()) == 20) == is_whole
        assert ("were not searched" not in printed.err) == is_whole


@pytest.mark.parametrize(("size_bytes", "count"), [(MIB, 1), (MIB + 1, 2), (5 * MIB, 5)])
def test_a_line_above_1_mib_is_shown_as_several(cluster, capsys, monkeypatch, size_bytes, count):
    monkeypatch.setattr(logstreams, "BLOCK_BYTES", 64 << 10)
    write(cluster / "n1" / "err", "before", "x" * (size_bytes - 1), "after")
    lines = [json.loads(line) for line in tail(capsys, "--json", "-n", "100")]
    assert {line["event"] for line in lines} == {"stderr"}
    first, *parts, last = (line["msg"] for line in lines)
    assert (first, last, len(parts), sum(map(len, parts))) == (
        "before",
        "after",
        count,
        size_bytes - 1,
    )


@pytest.mark.parametrize("heartbeat", [False, True], ids=["events", "heartbeats"])
def test_an_export_keeps_the_newest_up_to_its_limit(cluster, capsys, monkeypatch, heartbeat):
    def export():
        assert main(["dashboard", "export", str(path), "--json"]) == 0
        document = json.loads(capsys.readouterr().out)
        events = json.loads(packed_in(path.read_text()))["events"]
        path.unlink()
        if heartbeat:
            return [one["t"] for one in events if is_beat(one)], document["more_heartbeats"]
        return [one["frame_seq"] for one in events if "frame_seq" in one], document["more"]

    traffic, path = Traffic(cluster), cluster / "run.html"
    for _ in range(20):
        traffic.rounds(1, heartbeat=heartbeat)
        traffic.at_ms += 5000  # or the page would leave heartbeats out by itself
    traffic.save()
    whole, _ = export()
    assert len(whole) > 10
    for most in (len(whole), len(whole) - 1, 2):
        monkeypatch.setattr(building, "MAX_HEARTBEATS" if heartbeat else "MAX_EVENTS", most)
        events, more = export()
        assert (events, more) == (whole[-most:], most < len(whole))
