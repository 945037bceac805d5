"""`zraft kv` and `zraft lease` against a real node."""

import codecs
import itertools
import json
import re
import shlex
import subprocess
import sys

import pytest

from tests.cluster.cli.test_cli import InProcessShell, Shell
from tests.cluster.harness import STEADY, live_cluster
from tests.cluster.in_process import InProcess
from zraft import Client, clock
from zraft.cli.kv_text import importing
from zraft.cli.kv_text.dumps import Record
from zraft.client.sync.kv import KvClient
from zraft.errors import OutcomeUnknown, Unavailable, Unsupported
from zraft.machine.kv.commands import MAX_KEY_BYTES
from zraft.protocol.wire import MAX_LARGE_REQUEST_BYTES

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def live():
    with live_cluster(1) as cluster:
        yield cluster


@pytest.fixture
def zraft(live, monkeypatch, capsysbinary):
    """The command line, with an empty store."""
    program = InProcess(live, monkeypatch, capsysbinary)
    program("kv", "delete", "--prefix", "", "--yes")
    return program


@pytest.fixture
def client(live):
    with Client(live.cluster.name, environ=live.environ) as opened:
        yield opened


def many(count, prefix="k/", **fields):
    """Return lines to import."""
    lines = ({"key": f"{prefix}{n:05}", "value": str(n), **fields} for n in range(count))
    return "".join(json.dumps(line) + "\n" for line in lines).encode()


def contents(client):
    return {item.key: item.value for item in client.kv.scan()}


@pytest.mark.slow
def test_prefix_verbs_finish_the_job_or_say_that_more_is_left(zraft, client):
    zraft("kv", "import", stdin=many(4500) + many(1, "other/"))
    assert zraft("kv", "count", "k/").stdout == b"4500\n"
    assert len(zraft("kv", "ls", "k/").stdout.splitlines()) == 4500
    assert zraft("kv", "get", "--prefix", "k/").stdout == zraft("kv", "scan", "k/").stdout
    whole = zraft("kv", "scan", "k/", "--json").json
    assert [item["value"] for item in whole["items"]] == [str(n) for n in range(4500)]
    assert (whole["ok"], whole["more"], whole["count"]) == (True, False, 4500)
    assert zraft("kv", "scan", "--field", "items.4500.key").stdout == b"other/00000\n"
    assert zraft("kv", "scan", "none/", "--json").json["items"] == []
    assert zraft("kv", "scan", "--limit", "1k", "--json").json["more"]
    assert "more keys are left" in zraft("kv", "ls", "k/", "--limit", 4499).stderr
    assert zraft("kv", "ls", "k/", "--limit", 4500).stderr == ""

    assert "stopped after 1000 keys" in zraft("kv", "txn", stdin=b"scan k/").stderr
    nested = zraft("kv", "txn", "-q", "--json", stdin=b"then\nif\nthen\ndelete-prefix k/\nend")
    assert (nested.json["more"], nested.stderr) == (False, "")
    assert list(contents(client)) == [b"other/00000"]
    zraft("kv", "import", stdin=many(2500))
    before = client.kv.entry("k/").revision
    deleted = zraft("kv", "rm", "--prefix", "k/", "--json").json
    assert (deleted["deleted"], deleted["rev"]) == (2500, before + 1)
    assert list(contents(client)) == [b"other/00000"]


@pytest.mark.slow
def test_an_empty_prefix_deletes_nothing_without_yes(zraft, client):
    zraft("kv", "put", "a", "1")
    assert "--yes" in zraft("kv", "delete", "--prefix", "", expect=2).stderr
    assert contents(client) == {b"a": b"1"}


@pytest.mark.slow
def test_export_and_import_keep_every_byte(zraft, client, tmp_path):
    largest = MAX_LARGE_REQUEST_BYTES - 10
    data = {
        b"\xff\0": bytes(range(256)),
        b"dir/": b"",
        "line\u2028\n".encode(): "\ufeff\x85é\r\n".encode(),
        b"k" * MAX_KEY_BYTES: bytes(600_000),  # a page ends at the longest key
        b"z": bytes(largest),
    }
    for key, value in data.items():
        client.kv.put(key, value)
    exported = zraft("kv", "export").stdout
    assert len(exported.decode().splitlines()) == len(data) + 2
    zraft("kv", "export", "--file", tmp_path / "all")
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [exported]
    from_windows = codecs.BOM_UTF16_LE + exported.decode().replace("\n", "\r\n").encode("utf-16le")
    for saved in (exported, from_windows):
        zraft("kv", "delete", "--prefix", "", "--yes")
        assert zraft("kv", "import", "--json", stdin=saved).json["imported"] == len(data)
        assert contents(client) == data


def test_a_failed_export_leaves_the_old_file(zraft, tmp_path):
    (tmp_path / "all").write_text("old")
    zraft("kv", "export", "--file", tmp_path / "all", "--revision", 10**9, expect=2)
    assert [path.read_text() for path in tmp_path.iterdir()] == ["old"]
    failed = zraft("kv", "export", "--file", tmp_path / "no" / "all", expect=74)
    assert "no/all: the export cannot be written" in failed.stderr


@pytest.mark.slow
def test_a_cut_export_imports_nothing(zraft, client):
    zraft("kv", "import", stdin=many(300))
    lines = zraft("kv", "export").stdout.splitlines(keepends=True)
    zraft("kv", "delete", "--prefix", "k/")
    assert "incomplete" in zraft("kv", "import", stdin=b"".join(lines[:-1]), expect=2).stderr
    zraft("kv", "import", "--dry-run", stdin=b"".join(lines))
    assert contents(client) == {}


def test_an_interrupted_import_says_how_far_it_came_and_can_be_repeated(zraft, client, monkeypatch):
    batches = importing.batches

    def failing(records):
        yield next(batches(records))
        raise Unavailable("nothing changed")

    with monkeypatch.context() as patch:
        patch.setattr(importing, "batches", failing)
        assert "512 of 700 keys" in zraft("kv", "import", stdin=many(700), expect=6).stderr
    assert len(contents(client)) == 512
    zraft("kv", "import", stdin=many(700))
    assert len(contents(client)) == 700


def test_keys_that_shared_a_lease_share_a_new_one(zraft, client):
    old = client.kv.grant(600).lease
    for key in "ab":
        client.kv.put(key, "", lease=old)
    client.kv.put("c", "", ttl=60)
    client.kv.put("d", "")
    zraft("kv", "import", stdin=zraft("kv", "export").stdout)
    a, b, c, d = (item.lease for item in client.kv.scan())
    assert a == b not in {old, c, d}
    assert d == 0
    assert 60_000 < client.kv.lease(a).facts.ttl_ms <= 600_000
    assert client.kv.lease(c).facts.ttl_ms <= 60_000


def test_an_export_follows_a_key_whose_ttl_was_refreshed_meanwhile(zraft, client):
    for key in ("deleted", "permanent", "recreated", "refreshed"):
        revision = client.kv.put(key, "old", ttl=60).revision
    client.kv.delete("deleted")
    client.kv.put("permanent", "new")
    client.kv.delete("recreated")
    client.kv.put("recreated", "new", ttl=600)
    client.kv.put("refreshed", "new", ttl=600)
    exported = zraft("kv", "export", "--revision", revision).stdout
    *others, refreshed = map(json.loads, exported.splitlines()[1:-1])
    assert [line["left_ms"] for line in others] == [0, None, 0]
    assert 60_000 < refreshed["left_ms"] <= 600_000
    assert "of unknown length" in zraft("kv", "import", stdin=exported).stderr
    assert client.kv.get("refreshed") == b"old"


@pytest.mark.thorough
def test_a_stale_export_needs_no_quorum():
    with (
        live_cluster(3, settings=STEADY) as live,
        Client(live.cluster.name, environ=live.environ) as client,
    ):
        client.kv.put("session", "up", ttl=600)
        live.converged()
        survivor = next(name for name in live.names if name != live.leader())
        shell = InProcessShell(live)
        shell.run("node", "kill", *(name for name in live.names if name != survivor))
        exported = shell.run("kv", "export", "--consistency", "stale", "--from", survivor).stdout
    _, line, end = map(json.loads, exported.splitlines())
    assert 60_000 < line["left_ms"] <= 600_000
    assert end == {"end": True, "keys": 1}


def test_a_lease_that_ends_during_an_import_costs_only_its_keys(zraft, client):
    writer = importing.BatchWriter(client, client.kv)
    writer.write([Record(b"a", b"", 7, 60_000)])
    client.kv.revoke(client.kv.entry("a").item.lease)
    batch = [Record(b"b", b"", 7, 60_000), Record(b"c", b""), Record(b"d", b"", 8, 60_000)]
    assert writer.write(batch) == 2
    assert list(contents(client)) == [b"c", b"d"]


@pytest.mark.slow
def test_the_lifecycle_of_a_lease(zraft, client):
    lease = zraft("lease", "grant", "10m").stdout.decode().strip()
    zraft("kv", "put", "a", "1", "--lease", lease)
    client.kv.put("kept", "")
    for first in range(0, 1100, 100):
        lines = "".join(f"put k/{first + n:04} v {lease}\n" for n in range(100))
        zraft("kv", "txn", stdin=lines.encode())
    assert zraft("kv", "get", "a", "--field", "lease").stdout.decode().strip() == lease
    assert 500_000 < zraft("kv", "ttl", "a", "--json").json["left_ms"] <= 600_000
    assert zraft("kv", "ttl", "kept").stdout == b"none\n"
    shown = zraft("lease", "show", lease.lstrip("0"), "--json").json
    assert (shown["count"], len(shown["keys"]), shown["more"]) == (1101, 1101, False)
    assert "showed 2 of 1,101" in zraft("lease", "show", lease, "--limit", 2).stderr
    assert lease.encode() in zraft("lease", "list").stdout
    assert zraft("lease", "renew", lease, "--json").json["ttl_ms"] == 600_000
    assert zraft("lease", "revoke", lease, "--json").json["deleted"] == 1101
    assert list(contents(client)) == [b"kept"]
    for verb in ("show", "renew", "revoke"):
        assert f"no lease {lease}" in zraft("lease", verb, lease, expect=4).stderr
    zraft("kv", "put", "a", "1", "--lease", lease, expect=4)
    zraft("kv", "ttl", "a", expect=4)


def test_keep_alive_outlasts_an_outage_and_ends_with_the_lease(zraft, client, monkeypatch):
    lease, pauses, renew = client.kv.grant(600).lease, [], KvClient.renew

    def renew_or_fail(kv, *arguments, **options):
        if len(pauses) == 1:
            raise Unavailable("no leader")
        if len(pauses) == 3:
            client.kv.revoke(lease)
        return renew(kv, *arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(KvClient, "renew", renew_or_fail)
        patch.setattr(clock, "pause", pauses.append)
        ended = zraft("lease", "renew", f"{lease:x}", "--keep-alive", expect=4)
    assert pauses == [200_000, 100, 200_000]
    assert "still trying" in ended.stderr


@pytest.mark.slow
def test_a_watch_begins_with_the_present_values_and_misses_nothing(zraft, live, client):
    client.kv.put("w/a", "1")
    with Shell(live).background("kv", "watch", "w/", "--initial", "--once", "--json") as watch:
        present = json.loads(watch.stdout.readline())
        revision = client.kv.put("w/b", "2").revision
        change = json.loads(watch.stdout.read())
        assert watch.wait(20) == 0
    assert (present["key"], present["initial"]) == ("w/a", True)
    assert (change["key"], change["rev"], "initial" in change) == ("w/b", revision, False)
    assert zraft("kv", "watch", "--once", "--timeout", "0.3s", expect=6).stdout == b""


@pytest.mark.thorough
def test_a_watch_ends_with_its_reader_although_nothing_changes(zraft, live, client):
    client.kv.put("w/a", "1")
    with Shell(live).background("kv", "watch", "w/", "--initial") as watch:
        assert watch.stdout.readline()
        watch.stdout.close()
        assert watch.wait(20) == 0


def test_a_key_may_last_for_years(zraft):
    zraft("kv", "put", "certificate", "", "--ttl", "730 days")
    assert zraft("kv", "ttl", "certificate", "--json").json["ttl_ms"] == 730 * 86_400_000


def test_a_watch_from_a_compacted_revision_suggests_the_present_values(zraft, client):
    client.kv.put("w/a", "1")
    client.kv.compact(client.kv.put("w/a", "2").revision)
    failed = zraft("kv", "watch", "w/", "--rev", 1, expect=4)
    assert "try: zraft -C t kv watch w/ --initial " in failed.stderr


def test_the_suggested_watch_continues_with_the_same_command(zraft, client, tmp_path):
    revision = client.kv.put("w/", "1").revision
    script = tmp_path / "on-change"
    failed = zraft("kv", "watch", "--once", "--rev", revision, "w/", "--", script, expect=2)
    assert "is not a command" in failed.stderr
    script.write_text('#!/bin/sh\ncat > "$0.seen"\n')
    script.chmod(0o700)
    assert not zraft(*shlex.split(failed.stderr.split("try: zraft ")[1])).stderr
    assert json.loads(script.with_suffix(".seen").read_text())["rev"] == revision


@pytest.mark.parametrize(
    ("line", "code", "advice"),
    [
        ("kv get tmp/", 4, "try: zraft -C t kv get tmp/ --prefix"),
        ("kv rm tmp/*", 4, " kv delete tmp/ --prefix"),
        ("kv rm --prefix tmp/*", 0, "no wildcard"),
        ("kv ls tmp/*", 0, "no wildcard"),
        ("kv count tmp/*", 0, "no wildcard"),
        ("kv export tmp/*", 0, "no wildcard"),
        ("kv export all.jsonl", 0, "zraft -C t kv export --file all.jsonl"),
        ("kv txn", 2, "has no --ttl"),
    ],
)
def test_the_syntax_of_another_tool_gets_advice(zraft, client, line, code, advice):
    client.kv.put("tmp/a", "1")
    assert advice in zraft(*line.split(), stdin=b"put a 1 --ttl 30s", expect=code).stderr
    assert contents(client) == {b"tmp/a": b"1"}


def test_an_empty_transaction_warns_and_an_ambiguous_one_changes_nothing(zraft, client):
    assert "is empty" in zraft("kv", "txn", "-q", stdin=b"# nothing today\n").stderr
    for line, cause in [(b'put b name="Ada L"', "is ambiguous"), (b"put b caf\xe9", "UTF-8")]:
        assert cause in zraft("kv", "txn", stdin=b"put a 1\n" + line, expect=2).stderr
    assert contents(client) == {}


@pytest.mark.parametrize("key", ["my key$(exit 9)", "-x", "it's\n\x1b[2J\udce9"])
def test_a_suggested_command_names_the_same_key(zraft, key):
    failed = zraft("kv", "cas", "--expect", "1", "--set", "2", "--", key, expect=5)
    assert "\x1b" not in failed.stderr
    suggested = failed.stderr.split("try: zraft ")[1]
    script = f"printf '%s\\0' {suggested}"
    words = subprocess.run(["bash", "-c", script], capture_output=True, check=True).stdout
    zraft("kv", "put", "--", key, "found")
    assert zraft(*words.decode(errors="surrogateescape").split("\0")[:-1]).stdout == b"found\n"


def test_the_suggested_repetition_of_a_write_is_the_same_write(zraft, client, monkeypatch):
    session = client.session()
    session.kv.put("opens the session", "")

    def unanswered(*arguments, **options):
        raise OutcomeUnknown("no answer", request_id=f"{session.session_id:x}-2")

    with monkeypatch.context() as patch:
        patch.setattr(KvClient, "put", unanswered)
        failed = zraft("kv", "put", "--encoding", "hex", "--", "-a b", "00ff", expect=7)
    zraft(*shlex.split(failed.stderr.split("try: zraft ")[1], comments=True))
    assert client.kv.get("-a b") == b"\0\xff"


def test_a_write_shows_its_place_in_the_log_but_not_to_a_script(zraft, client, monkeypatch):
    assert re.fullmatch(rb"OK  rev \d+\n", zraft("kv", "put", "a", "1").stdout)
    before = client.noop()
    wide = zraft("kv", "put", "a", "2", "-o", "wide").stdout
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    for line in (wide, zraft("kv", "put", "a", "3").stdout):
        place = re.fullmatch(rb"OK  rev \d+  index (\d+)  term (\d+)\n", line)
        index, term = map(int, place.groups())
        after = client.noop()
        assert before.index < index < after.index
        assert before.term <= term <= after.term
    assert b"index" not in zraft("kv", "put", "a", "4", "-o", "plain").stdout


def test_a_value_cannot_steer_a_terminal(zraft, monkeypatch):
    zraft("kv", "put", "a", "one\ttwo\n\x1b]0;title\a")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert zraft("kv", "get", "a").stdout == b"one\ttwo\n\\x1b]0;title\\x07\n"


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("kv put a 1 --ttl 0s", "cannot be zero"),
        ("kv put a 1 --ttl 12000d", "31 years"),
        ("kv put a 1 --ttl 1s --lease 1f", "cannot be combined"),
        ("kv put a 1 --lease 7587818290816322434", "not a lease id"),
        ("kv put a -", "too large"),
        ("kv cas a --expect - --set -", "both"),
        ("kv get a --keys-only", "needs --prefix"),
        ("kv scan --limit 99999999999999999999", "too large"),
        ("kv txn no-such-file", "cannot be read"),
        ("kv import --format xml", "zraft, etcdctl, consul"),
        ("kv import --leased-keys keep", "skip, permanent"),
        ("kv del a", "zraft kv delete KEY"),
        ("lease grant 60", "zraft -C t lease grant 60s"),
        ("lease timetolive 1f", "zraft lease show"),
    ],
)
def test_a_mistake_is_named(zraft, line, cause):
    assert cause in zraft(*shlex.split(line), stdin=bytes(2 << 20), expect=2).stderr


@pytest.mark.slow
def test_get_loads_none_of_the_large_verbs(live):
    shell = Shell(live)
    shell.environ["PYTHONPROFILEIMPORTTIME"] = "1"
    imported = shell.run("kv", "get", "none", expect=4).stderr.decode()
    assert "zraft.cli.shared.values" in imported
    for module in ("listing", "txn_text", "dumps"):
        assert f"zraft.cli.commands.kv.{module}" not in imported


def etcd_dump(revision, **fields):
    item = {"key": "aw==", "mod_revision": 7, **fields}  # the key k
    return json.dumps({"header": {"revision": revision}, "kvs": [item], "count": 1}).encode()


def test_watches_from_etcd_and_from_before_an_import_both_continue(zraft, client):
    before = client.kv.put("k", "zraft's").revision
    source = before + 5_000_000
    said = zraft("kv", "import", "--json", stdin=etcd_dump(source, value="ZXRjZA==")).json
    assert (said["source_revision"], said["revision_raised"]) == (source, True)
    client.kv.put("k", "next")
    for revision in (before, source):
        events = itertools.islice(client.kv.watch("k", from_revision=revision + 1), 2)
        assert [event.value for event in events] == [b"etcd", b"next"]
    assert client.kv.get("k", revision=before) == b"zraft's"


def test_below_level_6_an_import_from_etcd_warns(zraft, client, monkeypatch):
    def refuse(_revision):
        raise Unsupported("needs level 6")

    monkeypatch.setattr(importing, "encode_raise", refuse)
    assert "was not raised" in zraft("kv", "import", stdin=etcd_dump(9, value="dg==")).stderr
    assert client.kv.get("k") == b"v"


def test_one_key_without_a_value_empties_no_value_unasked(zraft, client):
    assert "counts as empty" in zraft("kv", "import", stdin=etcd_dump(7)).stderr
    assert client.kv.get("k") == b""
    client.kv.put("k", "precious")
    assert "keeps its value" in zraft("kv", "import", stdin=etcd_dump(7)).stderr
    assert client.kv.get("k") == b"precious"
    zraft("kv", "import", "--format", "etcdctl", stdin=etcd_dump(7))
    assert client.kv.get("k") == b""
