"""`backup follow`, `list` and `fetch` as a user runs them, and a torture of them."""

import contextlib
import json
import os
import random
import signal

import pytest

from tests.cluster.backups.following import client_of, fetched, stored
from tests.cluster.cli.test_cli import InProcessShell
from tests.cluster.harness import STEADY, live_cluster, wait_until
from tests.support.s3 import BUCKET, s3_server
from zraft import Client
from zraft.cluster.backup.continuous.chains import chains_in
from zraft.cluster.backup.continuous.destinations import open_destination
from zraft.errors import StorageError

pytestmark = [pytest.mark.cluster, pytest.mark.local_paths]


@pytest.fixture(scope="module")
def s3(tmp_path_factory):
    with s3_server(tmp_path_factory.mktemp("s3")) as server:
        yield server


def wait_for_copy(dest, revision, follower):
    def is_there():
        assert follower.poll() is None, follower.stderr.read().decode()
        chains = chains_in(open_destination(dest).paths())
        return any(chain.last.revision >= revision for chain in chains) or None

    wait_until(f"the copy has revision {revision}", is_there, timeout_ms=120_000)


@pytest.mark.thorough
@pytest.mark.needs("seaweedfs")
def test_a_lost_cluster_comes_back_from_s3(s3, tmp_path):
    dest, path = f"s3://{BUCKET}/lost/prod", str(tmp_path / "latest.zbak")
    large = {f"large/{number}": os.urandom(1 << 20) for number in range(12)}  # three parts
    with live_cluster(1, settings=STEADY) as live:
        zraft = InProcessShell(live)
        with client_of(live) as client:
            for key, value in large.items():
                revision = client.kv.put(key, value).revision
            with zraft.background("backup", "follow", dest, "--json") as follower:
                wait_for_copy(dest, revision, follower)
                revision = client.kv.put("last", "words").revision
                follower.send_signal(signal.SIGTERM)
                stdout, stderr = follower.communicate(timeout=60)
        assert follower.returncode == 0, stderr
        assert json.loads(stdout)["revision"] == revision
        zraft.run("cluster", "down")

        (chain,) = zraft.json("backup", "list", dest, "--max-age", "1h")["chains"]
        assert (chain["revision"], chain["whole"]) == (revision, True)
        assert zraft.json("backup", "fetch", dest, path)["time"] == chain["last_time"]
        assert zraft.json("backup", "verify", path)["cluster_id"] == chain["cluster_id"]
        zraft.run("backup", "restore", path, "-C", "again", "-n", "1", "--yes")
        with Client("again", environ=zraft.environ, timeout=30) as client:
            assert client.kv.get("last") == b"words"
            assert {key: client.kv.get(key) for key in large} == large
        zraft.run("cluster", "down", "--purge", "--yes", "-C", "again")


@pytest.mark.slow
@pytest.mark.needs("seaweedfs")
def test_rule_16_a_listing_of_several_pages_is_whole_and_can_be_deleted(s3):
    bucket, chain = open_destination(f"s3://{BUCKET}/pages"), f"20270101T000000.000Z-{1:016}-{2:08}"
    paths = [f"{chain}/{number:08}-20270101T000000.000Z-1.changes" for number in range(1, 1003)]
    for path in paths:
        bucket.put(path, b"")
    open_destination(f"s3://{BUCKET}/pages-of-others").put(paths[0].replace("-1.", "-2."), b"")
    assert [file.path for file in chains_in(bucket.paths())[0].files] == paths
    assert bucket.exists(paths[0])
    bucket.delete(paths)
    assert (bucket.paths(), bucket.exists(paths[0])) == ([], False)


@pytest.mark.slow
@pytest.mark.needs("seaweedfs")
@pytest.mark.parametrize(
    ("bucket", "variables", "why"),
    [
        (BUCKET, {"AWS_SECRET_ACCESS_KEY": "wrong"}, "SignatureDoesNotMatch"),
        (BUCKET, {"AWS_ACCESS_KEY_ID": "reader"}, "AccessDenied"),
        ("misspelled", {}, "NoSuchBucket"),
    ],
)
def test_the_servers_refusal_ends_a_new_follower(s3, borrow, bucket, variables, why):
    with borrow(live_cluster, 1, settings=STEADY) as live:
        zraft = InProcessShell(live)
        zraft.environ |= variables
        error = zraft.error("backup", "follow", f"s3://{bucket}/refused", expect=74)
    assert error["why"].startswith(why)
    assert f"s3://{bucket}/refused" in error["message"]


def write_something(kv, rng):
    key, value = f"k/{rng.randrange(40)}", rng.randbytes(rng.choice((0, 10, 3_000)))
    match rng.randrange(6):
        case 0:
            kv.delete(key)
        case 1:
            kv.put(key, value, ttl=rng.choice((0.2, 600)))
        case 2:
            with kv.txn() as txn:
                txn.then.put(key, value)
                txn.then.delete(f"k/{40 + rng.randrange(5)}")
                txn.then.put(f"k/{45 + rng.randrange(5)}", value)
        case _:
            kv.put(f"k/{rng.randrange(50)}", value)


def torture(seed, dest, outage, outages, tmp_path):
    """Kill the follower, the leader and the destination. Then fetch every state of every chain."""
    rng = random.Random(seed)
    kills = ["follower"] * 4 + ["leader"] * 3 + ["destination"] * outages + ["nothing"] * 3
    rng.shuffle(kills)
    with live_cluster(3) as live, contextlib.ExitStack() as stack:
        zraft = InProcessShell(live)
        client = Client(live.cluster.name, environ=live.environ, timeout=60, once=True)
        kv = stack.enter_context(client).kv

        def write():
            for _ in range(rng.randrange(5, 60)):
                write_something(kv, rng)
            return kv.put("count", rng.randbytes(4)).revision

        def start():
            options = "--every", "50ms", "--full-every", "3s", "-q"
            return stack.enter_context(zraft.background("backup", "follow", dest, *options))

        follower = start()
        for victim in kills:
            wait_for_copy(dest, write(), follower)
            write()
            if victim == "follower":
                follower.kill()
                follower = start()
            elif victim == "leader":
                zraft.run("node", "kill", "leader", "--wait")
                write()
                live.bring_up()
            elif victim == "destination":
                with outage():
                    write()
                    while b"warning: " not in (line := follower.stderr.readline()):
                        assert line, "the follower has ended"
        wait_for_copy(dest, revision := write(), follower)
        follower.kill()
        follower.wait()

        path, chains = tmp_path / "fetched.zbak", chains_in(open_destination(dest).paths())
        assert len(chains) >= 5
        assert fetched(dest, path).result.revision >= revision
        for file in (file for chain in chains for file in chain.files):
            found = fetched(dest, path, chain=file.chain, before_us=1000 * file.time_ms + 1)
            assert found.result.revision == file.revision
            assert found.items == stored(client, file.revision)


SEEDS = range(*map(int, os.environ.get("ZRAFT_TEST_SEEDS", "0:1").split(":")))


@pytest.mark.thorough
@pytest.mark.parametrize("seed", SEEDS)
def test_each_fetch_from_a_folder_equals_the_store_despite_kills(seed, tmp_path):
    (dest := tmp_path / "copy").mkdir()

    @contextlib.contextmanager
    def unmounted():
        dest.rename(tmp_path / "away")
        yield
        (tmp_path / "away").rename(dest)

    torture(seed, str(dest), unmounted, 3, tmp_path)


@pytest.mark.thorough
@pytest.mark.needs("seaweedfs")
@pytest.mark.parametrize("seed", SEEDS)
def test_each_fetch_from_s3_equals_the_store_despite_kills(seed, s3, tmp_path):
    dest = f"s3://{BUCKET}/torture-{seed}"

    @contextlib.contextmanager
    def killed():
        s3.kill()
        with pytest.raises(StorageError, match="cannot list"):
            open_destination(dest).paths()
        yield
        s3.start()

    torture(seed, dest, killed, 1, tmp_path)
