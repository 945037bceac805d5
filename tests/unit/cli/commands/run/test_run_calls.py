"""The calls of a `zraft run`: which are kept, the summary, and the exported page."""

import io
import json

import msgspec
import pytest

from tests.unit.cli.recordings.test_recordings import export, line, write_logs
from zraft.cli.commands.run.summary import write_summary
from zraft.cli.output import Output
from zraft.faults.calls.records import CallRecord, EndedLease
from zraft.machine.objects.addressed import encode_addressed
from zraft.node.call_facts import describe_request, operation_of
from zraft.protocol.client import Consistency, Request
from zraft.system.child import ExitStatus
from zraft.testing.live.faults.nemesis import CLIENT_KINDS, NEMESES, parse_nemeses
from zraft.testing.live.run.calls import FIRST_CALLS, MAX_CALLS, select_calls
from zraft.testing.live.run.results import Result, Shrunk

LOST = {
    "outcome": "error",
    "error": "it was about balance",
    "fault": "lose-reply",
    "effect": "was applied at revision 41, and its reply was lost",
}


def call(number, at_ms=50, **fields):
    usual = {"node": "n1", "api": "etcd", "client": "pid 7", "call": "txn", "key": "balance"}
    usual |= {"took_ms": 1, "is_write": True, "outcome": "ok", "applied": True}
    usual |= {"at_ms": 0, "mono_ns": at_ms * 1_000_000, "revision": 40 + number}
    return CallRecord(number=number, **usual | fields)


def deposits():
    """Return a lost reply, three calls that are not its repetition, and the repetition."""
    others = [call(2, 60, client="pid 8"), call(3, 70, call="range"), call(4, 80, key="other")]
    return [call(1, 50, **LOST), *others, call(5, 102, revision=42)]


def summary(directory, calls, total=None, code=1, mode="table", struck=1, shrunk=None):
    kept = select_calls(calls, total or len(calls))
    result = Result(ExitStatus(code), False, 7, {"lose-reply": struck}, directory, kept)
    out = Output(stdout=io.StringIO(), stderr=io.StringIO(), environ={}, mode=mode)
    write_summary(out, result, ["/usr/bin/go", "test", "./..."], [], runs=1, shrunk=shrunk)
    return out.stderr.getvalue().splitlines()


def test_client_names_the_faults_at_the_client_and_all_does_not():
    assert parse_nemeses("all", has_program=True) == [*NEMESES]
    assert len(NEMESES) == 15
    assert parse_nemeses("kill,client", has_program=True) == ["kill", *CLIENT_KINDS]
    assert [parse_nemeses(kind, has_program=True) for kind in CLIENT_KINDS] == [
        [kind] for kind in CLIENT_KINDS
    ]


def test_the_summary_does_not_call_the_key_of_an_event_that_of_its_watch(tmp_path):
    cut = call(1, call="watch", is_write=False, fault="cut-watch", effect="was cut")
    assert summary(tmp_path, [cut])[1] == '  pid 7: watch with an event on "balance" was cut'


def test_the_summary_tells_what_a_fault_did_and_what_the_client_did_next(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    repeated = "the same client sent another 52 ms later (revision 42)"
    assert summary(tmp_path / "runs" / "NAME", deposits())[:3] == [
        "✗ go test exited 1. Faults that touched its calls:",
        f'  pid 7: txn on "balance" {LOST["effect"]}; {repeated}',
        "again: zraft run --replay runs/NAME -- /usr/bin/go test ./...",
    ]
    assert summary(tmp_path, deposits(), code=0)[0].startswith("zraft run: exit code 0")
    assert "No fault at the client touched its 1 call." in summary(tmp_path, [call(1)])[0]
    assert "It made no calls" in summary(tmp_path, [])[0]


def test_the_summary_is_short_and_cannot_control_the_terminal(tmp_path):
    calls = [call(1, **LOST | {"fault": "late-reply", "key": "\x1b[2J"})]
    calls += [call(number, **LOST) for number in range(2, 12)]
    lines = summary(tmp_path, calls, total=20)
    assert lines[3].startswith('  pid 7: txn on "\\x1b[2J" was')
    assert lines[1].endswith("(and 8 like it)")
    assert "zraft run: the recording holds 11 of 20 calls" in lines
    document = json.loads(*summary(tmp_path, calls, total=20, mode="json"))
    assert [document[f"calls{name}"] for name in ("", "_left_out", "_touched")] == [20, 9, 11]


def lost_ticket(key="zraft/lock/ticket/00000000000000a1"):
    """Return a lock that ends at another process's write, and then 60 retries in a session."""
    expired = {"fault": "expire", "effect": "was delayed", "ended": EndedLease(key, 0xA1)}
    calls = [call(1, 10, client="pid 21147", key=key, lease=0xA1), call(2, 20, **expired)]
    for number in range(3, 123):
        attempt = {"api": "zraft", "write_id": f"1f-{(number + 1) // 2}"}
        calls.append(call(number, 20 + number, **attempt, **(LOST if number % 2 else {})))
    return calls


@pytest.mark.parametrize(
    ("key", "lost"),
    [
        ("zraft/lock/ticket/00000000000000a1", 'the lock "ticket" while inside it'),
        ("zraft/election/a%2Fb/00000000000000a1", 'the election "a/b" while leading'),
        ("zraft/queue/mail/claim/7f-2a-5e0c5e0c12", 'job …0c5e0c12 of the queue "mail" while'),
        ("/locks/build/a1", 'the lock "/locks/build" while inside it'),
        ("master", '"master" while holding it'),
    ],
)
def test_the_summary_names_who_lost_what_and_folds_safe_retries(tmp_path, key, lost):
    _, first, folded, again, shrink, *_ = summary(tmp_path, lost_ticket(key), struck=61)
    assert first.startswith(f"  pid 21147 lost {lost}")
    assert folded == "  zraft's client absorbed 60 faults, by retries that are safe"
    assert shrink == again.replace("again: zraft run", "find the cause: zraft run --shrink")


def test_the_summary_names_a_method_and_gives_it_no_revision(tmp_path):
    buy = {"api": "zraft", "call": "command", "key": "Shop", "method": "buy", "revision": 0}
    told = summary(tmp_path, [call(1, **buy | LOST), call(2, 60, **buy)])[1]
    assert told.startswith("  pid 7: Shop.buy() was applied")
    assert told.endswith("sent another 10 ms later (applied)")


def test_a_node_records_the_method_and_the_session_of_a_command():
    body = encode_addressed("Shop", msgspec.msgpack.encode(["buy", 1, {}]))
    request = Request(1, 0x1F, 3, 0, 1000, Consistency.WRITE, 0, body)
    facts = describe_request(request, operation_of(request))
    assert (facts.key, facts.method, facts.write_id) == (b"Shop", "buy", "1f-3")


def test_a_write_that_its_session_gave_up_is_not_folded(tmp_path):
    calls = [call(1, api="zraft", write_id="1f-1", **LOST), call(2, api="zraft", write_id="1f-2")]
    assert '"balance" was applied' in summary(tmp_path, calls)[1]


def test_a_failure_that_shrinks_to_a_lost_lease_points_to_fencing(tmp_path):
    shrunk = Shrunk(before=9, after=1, first_directory="")
    lost = call(1, fault="expire", ended=EndedLease(key="till", lease=5, client="pid 7"))
    assert "fenced" in "".join(summary(tmp_path, [lost], shrunk=shrunk))
    assert "fenced" not in "".join(summary(tmp_path, deposits(), shrunk=shrunk))


def test_the_last_line_says_if_a_run_has_tested_nothing(tmp_path):
    assert "no fault struck" in summary(tmp_path, [call(1)], code=0, struck=0)[-1]
    assert "not one call" in summary(tmp_path, [call(1, **LOST)], code=0)[-1]
    assert summary(tmp_path, deposits(), code=0)[-1].startswith("recording: ")


def test_a_seeded_run_that_passes_with_few_calls_names_the_exhaustive_search(tmp_path):
    assert "--exhaustive" in "".join(summary(tmp_path, deposits(), code=0))
    assert "--exhaustive" not in "".join(summary(tmp_path, deposits(), total=201, code=0))
    assert "--exhaustive" not in "".join(summary(tmp_path, deposits(), code=1))


def test_a_long_run_keeps_its_ends_and_what_faults_touched():
    total = 3 * MAX_CALLS
    calls = [call(number, key="other") for number in range(1, total + 1)]
    calls[999], calls[1999] = call(1000, **LOST), call(2000)
    newest = MAX_CALLS - FIRST_CALLS - 2
    assert [one.number for one in select_calls(calls, total).calls] == [
        *range(1, FIRST_CALLS + 1),
        1000,
        2000,
        *range(total - newest + 1, total + 1),
    ]


def test_the_call_beyond_the_limit_displaces_the_oldest_of_its_kind():
    """The calls from 501 to 1,501 are touched, which is one too many as well."""
    calls = [call(n, key=str(n), **(LOST if 500 < n <= 1501 else {})) for n in range(1, 5002)]
    kept = [one.number for one in select_calls(calls, len(calls)).calls]
    assert kept == [*range(1, 501), *range(502, 5002)]


def save_run(directory, *, values=True):
    write_logs(directory / "logs")  # from 1 to 200 ms
    (directory / "entries.json").write_text('{"schema": "zraft.run.entries/1", "entries": []}')
    calls = deposits()
    calls[0] = call(
        1,
        **LOST
        | {
            "effect": 'was late; the lease of "a"balance" ended',
            "ended": EndedLease("zraft/lock/balance/a1", 161),
        },
    )
    del calls[2]
    kept = select_calls(calls, total=5)
    kept.exit = 1
    if not values:
        kept.drop_values()
    kept.save(directory)


def test_the_page_has_the_calls_and_opens_at_the_fault(tmp_path):
    save_run(tmp_path)
    page = export(tmp_path, "--from", str(tmp_path), "--values")
    rows = [(one["number"], one["t"], one["key"], "follows_gap" in one) for one in page["calls"]]
    assert rows == [
        (1, 49, "balance", False),
        (2, 59, "balance", False),
        (4, 79, "other", True),
        (5, 101, "balance", False),
    ]
    assert (page["total_calls"], page["at"], page["values"]) == (5, 49, True)
    events = [event["event"] for event in page["events"]]
    assert events[-3:] == ["node.ready", "call.touched", "role.changed"]
    recent = export(tmp_path, "--from", str(tmp_path), "--since", "110ms", "--values")
    assert [one["number"] for one in recent["calls"]] == [5]


@pytest.mark.parametrize("in_the_run", [True, False])
def test_no_values_leaves_the_calls_without_their_keys(tmp_path, in_the_run):
    save_run(tmp_path, values=not in_the_run)
    with (tmp_path / "logs" / "n2" / "log.jsonl").open("a") as log:
        log.write(line(9, "fault.injected", 600, node="n2", rule='lose-reply writes on "balance"'))
    assert ("balance" not in (tmp_path / "calls.json").read_text()) == in_the_run
    page = export(tmp_path, "--from", str(tmp_path), *(["--values"] if in_the_run else []))
    assert (len(page["calls"]), page["values"]) == (4, False)
    assert "balance" not in json.dumps(page)


def test_a_run_of_an_earlier_version_has_no_calls_and_claims_no_keys(tmp_path):
    write_logs(tmp_path / "logs")
    page = export(tmp_path, "--from", str(tmp_path), "--values")
    assert (page["names"], page["values"], "calls" in page) == (["n1", "n2"], False, False)


def test_a_recording_of_0_6_0_opens_at_its_lost_lease(tmp_path):
    save_run(tmp_path)
    (tmp_path / "calls.json").write_text("""
    {"schema": "zraft.run.calls/1", "total": 1, "total_touched": 1, "values": true, "exit": 1,
     "calls": [{"number": 1, "at_ms": 0, "mono_ns": 50000000, "node": "n1", "api": "zraft",
       "client": "f0bf8241", "call": "lease", "key": "zraft/lock/ticket/00000000000000a1",
       "lease": 161, "outcome": "ok", "fault": "expire", "effect": "was ended at revision 9"}],
     "pauses": [{"kind": "pause-program", "nodes": [], "what": "pause pid 7 (sh) for 300ms",
       "began_ns": 90000000, "until_ms": 390, "hits": null}]}""")
    page = export(tmp_path, "--from", str(tmp_path), "--values")
    assert (page["at"], page["calls"][0]["subject"]) == (49, 'the lock "ticket"')
