"""Plain `logs tail` tells Raft's story; pre-votes and messages say what they are."""

import io
import json
from datetime import datetime

import pytest

from tests.unit.cli.commands.test_logs import BASE_NS, cluster, record, tail, write
from zraft import clock
from zraft.cli.commands.logs import story
from zraft.cli.commands.logs import verbs as logs
from zraft.cli.commands.logs.texts import event_and_text
from zraft.cli.output import Output
from zraft.cluster.logs import streams
from zraft.cluster.logs.files import stamp
from zraft.cluster.logs.merge import Line
from zraft.cluster.logs.story import TOLD
from zraft.events.catalog import EVENTS
from zraft.events.writer import sentence

__all__ = ["cluster"]

AT = "HH:MM:SS.mmm"  # no timestamp, so it is printed as it is


class Scene:
    """Writes events as the processes would, a millisecond apart."""

    def __init__(self, directory):
        self.directory = directory
        self.at_ms = 0
        self.count = 0

    def say(self, node, event, role="follower", own_term=2, stream=None, **fields):
        self.at_ms += 1
        self.count += 1
        spec = EVENTS[event]
        fields = dict.fromkeys(spec.fields, 0) | {"ts": AT} | fields
        fields |= {"msg": sentence({"event": event, **fields}), "level": spec.level}
        fields = {"role": role, "term": own_term, "own_term": own_term} | fields
        text = record(node, self.count, self.at_ms, event, **fields)
        write(self.directory / node / f"{stream or spec.stream}.jsonl", text)
        content = json.loads(text)
        return Line(node, 1, 7, (self.count, 0), content["mono_ns"], "", False, b"", content)

    def commit(self, index):
        self.say("n1", "rpc.sent", "leader", 3, kind="AppendEntries", first=index, count=1)
        line = self.say("n1", "commit.advanced", "leader", 3, old=index - 1, new=index)
        self.say("n2", "commit.advanced", "follower", 3, old=index - 1, new=index)
        return line

    def propose(self, request, index, term=3):
        fields = {"request": request, "place": "proposed", "index": index}
        return self.say("n1", "request.taken", "leader", term, **fields)

    def fail_over(self):
        self.say("supervisor", "process.exited", "", None, name="n4", child_pid=9, signal="SIGKILL")
        for node in ("n2", "n1", "n3"):
            self.say(node, "peer.disconnected", peer="n4")
            self.say(node, "peer.down", peer="n4")
        pre_vote = {"term": 3, "pre_vote": True}
        for node in ("n1", "n2"):
            self.say(node, "role.changed", "pre-candidate", old="follower", new="pre-candidate")
            self.say(node, "election.started", "pre-candidate", reason="hint", **pre_vote)
            self.say("n3", "vote.granted", peer=node, **pre_vote)
            self.say(node, "election.won", "pre-candidate", votes=[node, "n3"], **pre_vote)
        vote = {"term": 3, "pre_vote": False}
        self.say("n1", "election.started", "candidate", 3, reason="pre_vote_won", **vote)
        for node in ("n3", "n2"):
            self.say(node, "vote.granted", "follower", 3, peer="n1", **vote)
        self.say("n1", "election.won", "leader", 3, votes=["n1", "n2", "n3"], elapsed_ms=7, **vote)


@pytest.fixture
def scene(cluster):
    return Scene(cluster)


def words(lines):
    return [" ".join(line.removeprefix(AT).split()) for line in lines]


def told(capsys, *arguments):
    """Return the rows that a terminal gets."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Output, "is_terminal", True)
        *rows, footer = tail(capsys, *arguments)
    assert "single messages too: -l debug" in footer
    return words(row for row in rows if story.ENTRY_KINDS.parts[0] not in row)


def test_a_failover_stays_in_view_after_many_writes(scene, capsys):
    scene.fail_over()
    for index in range(4, 104):
        scene.commit(index)
    scene.at_ms += 5_000
    scene.commit(104)
    gone = "the leader's process is gone"
    assert told(capsys) == [
        "sup process.exited n4 (pid 9) ended: signal SIGKILL",
        "n2 FOLL t2 peer.down the process of n4 is gone [n1 and n3 say the same]",
        f"n1 PREC t2 pre-vote asks whether it could win term 3 ({gone}) [n2 says the same]",
        "n1 CAND t3 election.started asks for a vote for term 3 (pre_vote_won)",
        "n3 FOLL t3 vote.granted vote for term 3: yes to n1 [n2 says the same]",
        "n1 LEAD t3 election.won won the vote for term 3 in 7 ms: yes from n1 n2 n3",
        f"n1 LEAD t3 commit.advanced committed: a majority has entries 4..103 on disk (by {AT})",
        "n1 LEAD t3 commit.advanced committed: a majority has entry 104 on disk",
    ]


def test_a_row_of_commits_begins_at_its_first_write_and_names_the_writes(scene, capsys):
    barriers = ["00000002-376", "7000dfeb-377"]
    puts = ["bceb0a69-2", "6-1", "bceb0a69-3", "f8a789f8-2", "9-1", "f8a789f8-3"]
    for index, request in enumerate(barriers + puts, 4):
        scene.propose(request, index)
        scene.commit(index)
    before, row, kinds, _ = tail(capsys)
    assert before.endswith(f"entries 4..6 on disk (by {AT})")
    assert row.endswith(f"7..11 on disk (by {AT}); clients' writes include entries 7 and 10")
    assert "are entries too; list: zraft node inspect leader wal" in kinds


def test_a_write_that_is_replaced_or_not_committed_is_not_named(scene, capsys):
    scene.propose("2-1", 4, term=2)
    scene.propose("2-1", 5)
    scene.propose("2-2", 6)
    scene.commit(4)
    scene.commit(5)
    assert [row.partition("has ")[2] for row in told(capsys)] == [
        "entry 4 on disk",
        "entry 5 on disk; entry 5 is a client's write",
    ]


def test_of_many_writes_the_last_are_named(scene, capsys):
    for index in range(4, 14):
        scene.propose(f"2-{index}", index)
        scene.commit(index)
    assert told(capsys)[0].endswith("; clients' writes include entries 9, 10, 11, 12 and 13")


@pytest.mark.slow
def test_the_last_rows_are_those_of_the_whole_story(scene, capsys, monkeypatch):
    monkeypatch.setattr(streams, "BLOCK_BYTES", 1000)
    for start in (0, 20, 40):
        scene.fail_over()
        for index in range(start, start + 20):
            scene.commit(index)
        scene.at_ms += 100_000
    whole = told(capsys, "-n", "1000")
    assert len(whole) == 21
    assert told(capsys, "-n", "0") == []
    for count in (1, 2, 8):
        assert told(capsys, "-n", str(count)) == whole[-count:]


@pytest.mark.parametrize(
    "flags",
    ["--json", "--field seq", "-o plain", "-l trace", "--since 1h", "all", "--not-event stderr"],
)
def test_a_program_or_a_filter_gets_every_line(scene, capsys, flags):
    scene.fail_over()
    scene.commit(4)
    assert len(tail(capsys, *flags.split())) == scene.count


def test_a_pre_vote_is_no_vote_and_keeps_its_event_in_json(scene, capsys):
    scene.fail_over()
    assert words(tail(capsys, "-e", "election.won", "--term", "3")) == [
        "n1 PREC t2 pre-vote could win term 3: n1 n3 would vote for it",
        "n2 PREC t2 pre-vote could win term 3: n2 n3 would vote for it",
        "n1 LEAD t3 election.won won the vote for term 3 in 7 ms: yes from n1 n2 n3",
    ]
    assert tail(capsys, "-e", "election.won", "--field", "event") == ["election.won"] * 3


def test_every_event_with_a_pre_vote_is_marked():
    for event, spec in EVENTS.items():
        if "pre_vote" in spec.fields:
            fields = dict.fromkeys(spec.fields, "x") | {"event": event, "pre_vote": True}
            assert event_and_text(fields)[0] == "pre-vote", event


def test_the_story_names_events_that_exist():
    for glob in TOLD.events:
        assert any(TOLD._replace(events=(glob,)).wants_event(name, "info") for name in EVENTS), glob


def test_repetitions_are_counted_and_a_far_longer_stall_stands_out(scene, capsys):
    for late_ms in (31, 47, 28, 4000):
        scene.say("n1", "loop.stalled", late_ms=late_ms)
        for node in ("n2", "n3"):
            scene.say(node, "election.started", term=3, pre_vote=True, reason="timeout")
        scene.at_ms += 3_000
    asks = "asks whether it could win term 3 (timeout)"
    assert told(capsys) == [
        f"n1 FOLL t2 loop.stalled the loop was 31 ms late [said 3 times until {AT}]",
        f"n2 FOLL t2 pre-vote {asks} [said 8 times until {AT}: 4 by n2, 4 by n3]",
        "n1 FOLL t2 loop.stalled the loop was 4000 ms late",
    ]


def test_alternating_lines_are_folded_until_a_process_changes(scene, capsys):
    for _ in range(2):
        scene.say("supervisor", "process.resumed", "", None, name="n2")
        for reason in ("hint", "timeout") * 5:
            scene.say("n1", "election.started", term=3, pre_vote=True, reason=reason)
    rows = told(capsys)
    assert ["said 5 times" in row for row in rows] == [False, True, True] * 2


def test_what_a_class_prints_keeps_its_order_and_its_numbers(scene, capsys):
    texts = ["took 11 ms", "took 12 ms", "took 11 ms"]
    for node in ("n1", "n2"):
        for text in texts:
            scene.say(node, "machine.printed", text=text)
    assert told(capsys) == [f"n1 FOLL t2 machine.printed {one} [n2 says the same]" for one in texts]


def test_the_story_says_which_commits_it_did_not_search(scene, capsys, monkeypatch):
    monkeypatch.setattr(streams, "BLOCK_BYTES", 1000)
    monkeypatch.setattr(logs, "PLAIN_TRACE_BYTES", 5000)
    scene.fail_over()
    for index in range(4, 40):
        scene.commit(index)
    first, *_, commits, remark = told(capsys)
    assert "SIGKILL" in first
    assert "..39 on disk" in commits
    assert "are left out: -e commit.advanced" in remark


@pytest.mark.slow
def test_the_story_reads_a_bounded_number_of_lines(scene, capsys, monkeypatch):
    monkeypatch.setattr(streams, "BLOCK_BYTES", 1000)
    scene.say("n1", "peer.down", peer="n2")
    for _ in range(600):
        scene.say("n1", "loop.stalled", late_ms=30)
    down, stalls, remark = told(capsys, "-n", "2")
    assert "peer.down" in down
    assert 100 <= int(stalls.partition("said ")[2].split()[0]) < 110
    assert "are left out: -e loop.stalled" in remark


@pytest.mark.slow
@pytest.mark.parametrize("gap_ms", [1, 3_000, 100_000])
@pytest.mark.parametrize(
    "routine",
    [
        lambda scene, n: scene.commit(n),
        lambda scene, n: scene.say("n1", "machine.printed", text=f"order {n}"),
        lambda scene, n: scene.say("n1", "apply.failed", index=n, error="x" * n),
        lambda scene, n: scene.say("n1", "worker.ended", child_pid=n),
        lambda scene, n: scene.say("n1", "snapshot.installed", index=n),
        lambda scene, n: scene.say("n2", "election.started", "pre-candidate", pre_vote=True),
    ],
)
def test_routine_at_any_pace_leaves_a_failure_in_view(scene, capsys, routine, gap_ms):
    scene.fail_over()
    for number in range(4, 30):
        scene.at_ms += gap_ms
        routine(scene, number)
    whole, shown = told(capsys, "-n", "99"), told(capsys, "-n", "8")
    rows = [row for row in shown if "routine until" not in row]
    assert (rows[:2], rows[-1], len(rows)) == (whole[:2], whole[-1], min(8, len(whole)))
    assert (rows != shown) == (len(whole) > 8)


def test_a_rare_failure_outlasts_a_frequent_one_and_short_stalls(scene, capsys):
    for index, error in enumerate(["KeyError", *["TypeError"] * 9]):
        scene.say("n1", "apply.failed", index=index, error=error)
    scene.say("n1", "loop.stalled", late_ms=4000)
    scene.say("n1", "loop.stalled", late_ms=400)
    assert "KeyError" in told(capsys, "-n", "8")[0]
    assert "4000 ms" in told(capsys, "-n", "1")[0]


def test_the_newest_commit_is_shown_after_a_long_past(scene, capsys):
    for _ in range(3):
        scene.fail_over()
    scene.commit(4)
    *rows, _ = told(capsys, "-n", "12")
    assert (len(rows), sum("SIGKILL" in row for row in rows)) == (12, 2)
    assert "entry 4 " in rows[-1]


def test_an_outage_in_an_unfolded_log_keeps_its_first_pre_vote(scene, capsys, monkeypatch):
    monkeypatch.setattr(streams, "BLOCK_BYTES", 1000)
    for _ in range(300):
        scene.say("n2", "election.started", "pre-candidate", pre_vote=True)
    assert "said 300 times" in told(capsys, "-n", "1")[0]


def test_a_pipe_with_n_gets_the_other_events_between_the_rows(scene, capsys):
    for peer in ("n2", "n3"):
        scene.say("n1", "peer.disconnected", peer=peer)
        scene.say("n1", "peer.down", peer=peer)
        scene.say("n4", "peer.down", peer=peer)
    scene.say("n1", "gc.collected")
    scene.say("n1", "role.changed", old="follower")

    def events(*flags):
        return [row.split()[4] for row in tail(capsys, *flags)[:-1]]

    everything = [*["peer.disconnected", "peer.down"] * 2, "role.changed"]
    assert [events("-n", n) for n in "3210"] == [everything[at:] for at in (0, 1, 3, 5)]
    assert events() == ["peer.down"] * 2
    assert len(told(capsys, "-n", "3")) == 2


def test_a_pipe_that_follows_gets_each_other_event_once(scene, capsys, monkeypatch):
    def polls(*_, **__):
        scene.say("n1", "leader.changed")
        for _ in range(3):
            scene.at_ms += 1000
            yield

    monkeypatch.setattr(logs, "_polls", polls)
    monkeypatch.setattr(clock, "monotonic_ns", lambda: BASE_NS + scene.at_ms * 1_000_000)
    scene.say("n1", "node.started")
    scene.at_ms += 1000
    scene.say("n1", "role.changed", old="follower")  # still within the merger's window
    scene.say("n1", "peer.down")
    events = [row.split()[4] for row in tail(capsys, "-f") if row.startswith(AT)]
    assert events == ["node.started", "role.changed", "peer.down", "leader.changed"]


def test_nodes_share_the_rows_of_an_incident_and_two_incidents_do_not(scene, capsys):
    for event in ("peer.silent", "peer.back") * 2:
        for node, elapsed_s in (("n1", 93_000), ("n2", 12)):
            scene.say(node, event, peer="n3", elapsed_s=elapsed_s)
    rows = told(capsys)
    assert [row.split()[3] for row in rows] == ["peer.silent", "peer.back"] * 2
    assert rows[1].endswith("hears from n3 again, after 1d01h [n2 says the same]")


def test_each_problem_begins_and_ends_once_however_many_hosts_see_it(cluster, capsys):
    said = [(f"problem.{verb}", code) for verb in ("began", "ended") for code in "abab"]
    for seq, (event, code) in enumerate(said):
        line = record(
            "supervisor", seq, seq * 1000, event, code=code, subject="n1", msg=code, ts=AT
        )
        write(cluster / "supervisor/log.jsonl", line)
    assert [tuple(row.split()[-2:]) for row in told(capsys)] == sorted(set(said))


def test_a_folded_outage_is_one_row_and_filters_find_its_rest(scene, capsys, monkeypatch):
    monkeypatch.setattr(streams, "BLOCK_BYTES", 1000)
    for more in ({}, {"skipped": 50}, {"stream": "trace"}, {"skipped": 50}, {"stream": "trace"}):
        scene.at_ms += 61_000
        scene.say("n1", "election.started", pre_vote=True, reason=str(more), **more)
        for _ in range(9):
            scene.say("n1", "rpc.dropped")
    (row,) = told(capsys)
    assert "said 104 times" in row
    assert len(tail(capsys, "-l", "info")) == len(tail(capsys, "-e", "election.*")) == 5


def test_a_change_that_is_told_again_says_replayed(scene, capsys):
    for mark in ({}, {}, {"replayed": True, "peer": "e" * 16}):
        scene.at_ms += 100_000
        scene.say("n1", "member.added", index=7, **{"peer": "n4"} | mark)
    assert ["(replayed)" in row for row in told(capsys)] == [False, True, True]
    assert "n4 is a learner" in told(capsys)[-1]
    assert tail(capsys, "-l", "info")[-1].endswith("(replayed)")


def test_supervisors_with_one_pid_stay_in_order(scene, capsys):
    for seq, name in ((8, "n1"), (0, "n2")):
        scene.count = seq
        scene.say("supervisor", "process.ready", name=name, inc=0)
    assert tail(capsys, "--field", "name") == ["n1", "n2"]


def local_ns(text):
    return int(datetime.fromisoformat(text).timestamp()) * 10**9


def test_rows_of_other_days_say_so(scene, capsys, monkeypatch):
    monkeypatch.setattr(clock, "wall_time_ns", lambda: local_ns("2031-03-05 12:00"))
    monkeypatch.setattr(clock, "boot_wall_ns", lambda: local_ns("2031-03-05 11:00"))
    for peer, time in (("n2", "01-24 23:59:59"), ("n2", "01-25 00:00"), ("n3", "03-05 11:30")):
        scene.say("n1", "peer.lost_data", peer=peer, ts=stamp(local_ns(f"2031-{time}")))
    old, new, _ = tail(capsys)
    assert old.startswith("23:59:59.000 n1 ")
    assert old.endswith("until 2031-01-25 00:00:00.000] · 2031-01-24")
    assert "2031" not in new + "".join(tail(capsys, "-o", "plain"))
    assert tail(capsys, "-l", "info")[1].endswith("2031-01-25")
    assert told(capsys)[::2] == ["── Friday, 2031-01-24 ──", "── Wednesday, 2031-03-05 (today) ──"]


def test_since_counts_the_time_of_a_suspend(scene, capsys, monkeypatch):
    monkeypatch.setattr(clock, "wall_time_ns", lambda: local_ns("2031-03-05 12:00"))
    monkeypatch.setattr(clock, "boot_wall_ns", lambda: local_ns("2031-03-05 01:00"))
    for time in ("02:00", "11:50"):
        scene.say("n1", "peer.down", ts=stamp(local_ns(f"2031-03-05 {time}")))
    assert tail(capsys, "--since", "1h", "--field", "seq") == ["2"]


def test_following_prints_news_soon_and_repetitions_seldom(scene, monkeypatch):
    now_ns = 0
    monkeypatch.setattr(clock, "monotonic_ns", lambda: now_ns)
    text = io.StringIO()
    printer = story.StoryPrinter(Output(stdout=text, stderr=text, environ={}), width=3)

    def after(wait_ns, *lines):
        nonlocal now_ns
        start = text.tell()
        printer.follow(lines)
        now_ns += wait_ns
        printer.follow([])
        return text.getvalue()[start:].splitlines()

    assert "entry 4 " in after(story.NEW_ROW_WAITS_NS, scene.commit(4))[0]
    assert after(story.NEW_ROW_WAITS_NS, scene.commit(5), scene.commit(6)) == []
    assert "entries 5..7 " in after(story.SEQUEL_WAITS_NS, scene.commit(7))[0]
    commit, news = after(
        story.NEW_ROW_WAITS_NS, scene.commit(8), scene.say("n1", "peer.down", peer="n2")
    )
    assert ("entry 8 " in commit, "n2 is gone" in news) == (True, True)


@pytest.mark.parametrize(
    ("event", "fields", "text"),
    [
        ("sent", {"kind": "AppendEntries", "first": 4, "count": 3}, "to n2: entries 4..6"),
        ("received", {"kind": "AppendEntries", "first": 4, "count": 0}, "from n2: heartbeat"),
        ("sent", {"kind": "AppendEntriesResponse", "ok": True, "match_index": 6}, "log up to 6"),
        ("sent", {"kind": "AppendEntriesResponse", "ok": False, "match_index": 0}, ": refused"),
        ("sent", {"kind": "RequestVote", "pre_vote": False}, "asks for a vote for term 3"),
        ("sent", {"kind": "RequestVoteResponse", "pre_vote": True, "ok": True}, "to the pre-vote"),
        (
            "dropped",
            {"kind": "RequestVote", "pre_vote": True, "reason": "sent_dropped"},
            "dropped RequestVote to n2: only a pre-vote (no connection, or its queue is full)",
        ),
        (
            "dropped",
            {"kind": "RequestVote", "reason": "dropped_fault"},
            "dropped RequestVote from n2 (injected fault)",
        ),
        ("sent", {"kind": "AppendEntries", "first": None, "count": 1}, "its own sentence"),
    ],
)
def test_a_message_says_what_it_carries(event, fields, text):
    line = {"event": f"rpc.{event}", "msg": "its own sentence", "peer": "n2", "message_term": 3}
    assert event_and_text(line | fields)[1].endswith(text)


@pytest.mark.parametrize(
    ("line", "other", "remark"),
    [
        ({"event": "election.won", "elapsed_ms": 90_000}, {"elapsed_ms": 9}, "failed attempts"),
        (
            {"event": "process.exited", "exit_code": 0, "expected": True},
            {"expected": False},
            "on request",
        ),
        ({"event": "peer.garbage", "reason": "dropped_src"}, {"reason": "dropped_dst"}, "joins"),
    ],
)
def test_a_harmless_line_that_looks_like_a_cause_says_what_it_is(line, other, remark):
    assert event_and_text(line)[1].endswith(f"{remark})")
    assert event_and_text(line | other)[1] == ""


def test_since_tells_the_story_of_that_time_only_on_a_terminal(cluster, capsys, monkeypatch):
    scene = Scene(cluster)
    scene.fail_over()
    scene.at_ms = 100_000
    scene.commit(7)
    monkeypatch.setattr(clock, "monotonic_ns", lambda: BASE_NS + 101 * 10**9)
    assert "rpc.sent" in str(tail(capsys, "--since", "30s"))
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    told = str(tail(capsys, "--since", "30s"))
    assert [word in told for word in ("a majority has", "rpc.sent", "election")] == [
        True,
        False,
        False,
    ]
