"""Continuous backups without a cluster: the stored format, names, listings and bad input."""

import json
import os
import random
import socket
import ssl
import subprocess
import sys
import zlib
from concurrent.futures import ThreadPoolExecutor
from socketserver import BaseRequestHandler, TCPServer

import pytest

from tests.cluster.in_process import run_in_process
from tests.support.restores import RecordingReporter
from tests.support.s3 import start_obstore
from zraft.cli.commands.backup import continuous as render
from zraft.cli.output import Output
from zraft.cluster.backup.continuous.chains import (
    ChainFile,
    chains_in,
    first_file,
    time_after_now_ms,
)
from zraft.cluster.backup.continuous.destinations import open_destination
from zraft.cluster.backup.continuous.fetch import FetchSpec, fetch
from zraft.cluster.backup.continuous.folder import Folder
from zraft.cluster.backup.continuous.records import (
    Head,
    Part,
    Rights,
    decode_record,
    encode_record,
)
from zraft.errors import ConfigError, DecodeError, NotFound, StorageError, VersionError

CHAIN = "20270131T140500.250Z-643ef80a28ebcb71-0a1b2c3d"
PATH = f"{CHAIN}/00000001-20270131T140510.007Z-9.changes"
PART = Part([(b"k", b"v", 2, 8, 3, 77)], [b"gone"], {77: 60_000})
HEAD = Head(PATH, 5, 1_801_404_310_009, Rights((10, "0.16.0"), 4, b"keys", [b"users"]), True)
PARTS = [PART, Part([], [], {}, [b"unchanged"])]
FORMAT_2 = bytes.fromhex(
    "7a434847020000007700000078019b7a33ccc8c0c8dcc0d0d830c4d0c4c0d4c040cfc8d4204ad7ccc43835cdc220"
    "d1c822352939c9dc50d720d130c928d93845df00020c7551f4191ae819189847e95aea256724e6a5a716b39e6760"
    "605c9c2390f873ca24ae65067a86667a062c4758b2532b8b271e612d2d4e2d2a3e0c000c6e23c12300000078019b"
    "3271da11c6ec238c654c1cccbe138fb0a4e7e7a536fa9e7d953001008d2a0af81800000078019b326142c3c4239c"
    "a579c9198979e9a92900426407408ec96e62"
)
FORMAT_1 = bytes.fromhex(
    "7a4348470100000078019b7a33ccc8c0c8dcc0d0d830c4d0c4c0d4c040cfc8d4204ad7ccc43835cdc220d1c82235"
    "2939c9dc50d720d130c928d93845df00020c7551f4191ae819189847e95aea256724e6a5a716b34e9c768431fb08"
    "63191307b3efc4232ce9f979a98dbe675f250000ab34207be3ee7f83"
)


def zraft(*words):
    return run_in_process([*map(str, words)], dict(os.environ))


def decoded(data):
    head, parts = decode_record(data)
    return head, [*parts]


def test_records_of_each_format_and_their_name_are_read():
    assert decoded(FORMAT_1) == (Head(PATH, 5), [PART])
    assert decoded(FORMAT_2) == (HEAD, PARTS) == decoded(b"".join(encode_record(HEAD, PARTS)))
    (chain,) = chains_in([PATH])
    assert chain.files == [ChainFile(CHAIN, 1, 1_801_404_310_007, 9)]
    assert chain.last.path == PATH


def test_a_large_part_is_compressed_unless_that_is_futile():
    for value, most_bytes in (
        (bytes(600_000), 10_000),
        (random.Random(1).randbytes(600_000), 601_000),
    ):
        parts = [Part([(b"k", value, 2, 8, 3, 0)], [], {})]
        data = b"".join(encode_record(HEAD, parts))
        assert (decoded(data), len(data) < most_bytes) == ((HEAD, parts), True)


@pytest.mark.parametrize("sound", [FORMAT_1, FORMAT_2], ids=["1", "2"])
def test_each_damaged_byte_is_found_and_never_taken_for_a_newer_format(sound):
    for offset in range(len(sound)):
        broken = bytearray(sound)
        broken[offset] ^= 1 << offset % 8
        for data in (bytes(broken), sound[:offset]):
            with pytest.raises(DecodeError):
                decode_record(data)
    newer = b"zCHG\3\0\0\0anything"
    with pytest.raises(VersionError, match="format 3"):
        decode_record(newer + zlib.crc32(newer).to_bytes(4, "little"))


def test_rule_16_a_listing_in_any_order_gives_the_same_chains():
    old, new = first_file(7, 1_000, 1), first_file(7, 2_000, 1)
    old, new = old._replace(time_ms=1_000), new._replace(time_ms=2_000)
    longer = [old._replace(number=number, time_ms=1_000 + number * 500) for number in range(12)]
    foreign = ["notes.txt", f"{CHAIN}/.hidden", PATH.replace("0131T140510", "1331T140510")]
    paths = [*(file.path for file in (new, *longer)), *foreign]
    random.Random(1).shuffle(paths)
    assert [chain.files for chain in chains_in(paths)] == [[new], longer]


@pytest.mark.parametrize(
    ("age_ms", "numbers", "code"),
    [(0, [0, 1], 0), (7_200_000, [0, 1], 8), (-7_200_000, [0], 8), (0, [0, 2], 8), (0, [], 8)],
)
def test_only_a_whole_and_recent_chain_passes_the_check(tmp_path, age_ms, numbers, code):
    first = first_file(7, time_after_now_ms() - age_ms, 1)
    for number in numbers:
        Folder(tmp_path).put(first._replace(number=number, time_ms=first.as_of_ms).path, b"")
    done = zraft("backup", "list", tmp_path, "--max-age", "1h", "--json")
    assert (done.returncode, json.loads(done.stdout)["ok"]) == (code, code == 0)
    done = zraft("backup", "list", tmp_path)
    assert (done.returncode, first.chain.encode() in done.stdout) == (0, bool(numbers))


def test_the_check_needs_a_fresh_chain_of_each_cluster_and_lists_no_more(tmp_path, monkeypatch):
    def add(cluster_id, age_ms):
        Folder(tmp_path).put((file := first_file(cluster_id, now_ms - age_ms, 1)).path, b"")
        return file.chain

    now_ms, listed, paths = time_after_now_ms(), [], Folder.paths
    monkeypatch.setattr(Folder, "paths", lambda *a: (listed.append(a[1]), paths(*a))[1])
    _, fresh, dead = add(1, 9_000_000), add(1, 1_000), add(2, 7_200_000)
    done = zraft("backup", "list", tmp_path, "--max-age", "1h")
    assert (done.returncode, b"one of its clusters" in done.stderr) == (8, True)
    assert listed == [fresh, dead]
    add(2, 0)
    assert zraft("backup", "list", tmp_path, "--max-age", "1h").returncode == 0


@pytest.mark.parametrize(
    ("words", "code", "text"),
    [
        ("follow . --every 0", 2, "more than 0"),
        ("follow . --keep 14", 2, "not a duration"),
        ("list gs://bucket", 2, "s3://BUCKET/PREFIX"),
        ("follow . -C gone", 3, "if the cluster is lost: zraft -C gone backup fetch . latest.zbak"),
        ("save s3://bucket/monday.zbak", 2, "zraft -C default backup follow s3://"),
        ("restore s3://bucket/prod --yes", 2, "zraft -C default backup fetch s3://"),
        ("list missing", 74, "no folder"),
        ("fetch . new.zbak", 4, "has no backups"),
        ("fetch . new.zbak --chain other", 4, 'no chain "other"'),
        ("fetch . taken", 74, "never replaces"),
        ("fetch . -", 2, "a local file"),
        ("fetch . new.zbak --before noon", 2, "cannot read"),
    ],
)
def test_bad_input_is_refused_and_changes_nothing(tmp_path, monkeypatch, words, code, text):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "taken").write_text("mine")
    done = zraft("backup", *words.split())
    assert (done.returncode, text in done.stderr.decode()) == (code, True), done.stderr
    assert [(path.name, path.read_text()) for path in tmp_path.iterdir()] == [("taken", "mine")]


@pytest.fixture(scope="module")
def obstore_runs():
    start_obstore()


@pytest.fixture
def closed_port(obstore_runs, monkeypatch):
    """Variables with a key, and an endpoint on loopback that refuses connections."""
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{closed.getsockname()[1]}")
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", "key")
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
        monkeypatch.setenv("NO_PROXY", "*")
        yield


@pytest.fixture
def no_obstore(closed_port, monkeypatch):
    """Nothing can reach obstore's client, whatever the variables say."""
    monkeypatch.setitem(sys.modules, "zraft.cluster.backup.continuous.s3", None)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("AWS_ACCESS_KEY_ID", ""),
        ("AWS_SECRET_ACCESS_KEY", ""),
        ("AWS_ACCESS_KEY_ID", "key\r"),
        ("AWS_ENDPOINT_URL", "127.0.0.1:9"),
    ],
)
def test_rule_16_s3_is_refused_without_usable_variables(no_obstore, monkeypatch, name, value):
    monkeypatch.setenv(name, value)
    with pytest.raises(ConfigError) as refusal:
        open_destination("s3://bucket/prod")
    assert name in refusal.value.what


def test_without_the_extra_s3_says_what_to_install(no_obstore):
    with pytest.raises(ConfigError, match=r"install .*obstore"):
        open_destination("s3://bucket/prod")


def test_rule_16_a_slow_transfer_has_more_than_30_seconds(closed_port):
    assert open_destination("s3://bucket/prod")._store().client_options["timeout"] == "1day"


@pytest.mark.slow
def test_an_outage_of_s3_is_not_taken_for_a_lost_file(closed_port):
    with pytest.raises(StorageError, match="cannot read s3://bucket/prod/file") as failure:
        open_destination("s3://bucket/prod").exists("file")
    assert failure.value.why.startswith(f"no connection to {os.environ['AWS_ENDPOINT_URL']}: ")
    assert failure.value.why.endswith("Connection refused")


@pytest.mark.slow
@pytest.mark.needs("openssl")
def test_a_certificate_of_s3_that_is_not_trusted_is_named(closed_port, monkeypatch, tmp_path):
    create = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=s3 -keyout key -out certificate"
    subprocess.run(create.split(), cwd=tmp_path, check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "certificate", tmp_path / "key")
    with TCPServer(("127.0.0.1", 0), BaseRequestHandler) as server, ThreadPoolExecutor() as pool:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"https://127.0.0.1:{server.server_address[1]}")
        pool.submit(server.serve_forever, 0.01)
        try:
            with pytest.raises(StorageError) as failure:
                open_destination("s3://bucket/prod").paths()
        finally:
            server.shutdown()
    assert failure.value.why.startswith(f"the certificate of {os.environ['AWS_ENDPOINT_URL']} is")


def test_a_time_before_a_named_chain_does_not_deny_the_older_chains(tmp_path):
    older, named = first_file(1, 1_000, 5), first_file(2, time_after_now_ms(), 5)
    for file in (older._replace(time_ms=1_001), named):
        Folder(tmp_path).put(file.path, b"")
    spec = FetchSpec(
        destination=Folder(tmp_path), path=tmp_path / "new", before_us=10**7, chain=named.chain
    )
    with pytest.raises(NotFound, match=f"the chain {named.chain} has no backup from before"):
        fetch(spec, RecordingReporter())


def test_a_long_transfer_shows_its_progress_in_a_log(capsys, monkeypatch):
    times_ms = iter([0, 4_000, 11_000, 11_000, 15_000])
    monkeypatch.setattr(render.clock, "now_ms", lambda: next(times_ms))
    report = render.TransferReporter(Output(stdout=sys.stdout, stderr=sys.stderr, environ={}))
    with report.working("fetching"):
        for number in range(3):
            report.progress(f"record {number}")
    monkeypatch.undo()
    assert capsys.readouterr().err == "record 1\n"
