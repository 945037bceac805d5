"""`backup follow`, `list` and `fetch` as a user runs them."""

import json
import os
import signal

import pytest

from tests.cluster.backups.following import client_of, wait_for_copy
from tests.cluster.cli.test_cli import InProcessShell
from tests.cluster.harness import STEADY, live_cluster
from tests.support.s3 import BUCKET, s3_server
from zraft import Client
from zraft.cluster.backup.continuous.chains import chains_in
from zraft.cluster.backup.continuous.destinations import open_destination

pytestmark = [pytest.mark.cluster, pytest.mark.local_paths]


@pytest.fixture(scope="module")
def s3(tmp_path_factory):
    with s3_server(tmp_path_factory.mktemp("s3")) as server:
        yield server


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


@pytest.mark.thorough
@pytest.mark.needs("seaweedfs")
def test_rule_16_a_listing_of_several_pages_is_whole_and_can_be_deleted(s3):
    bucket, chain = open_destination(f"s3://{BUCKET}/pages"), f"20270101T000000.000Z-{1:016}-{2:08}"
    paths = [f"{chain}/{number:08}-20270101T000000.000Z-1.changes" for number in range(1, 1003)]
    for path in paths:
        bucket.put(path, b"")
    open_destination(f"s3://{BUCKET}/pages-of-others").put(paths[0].replace("-1.", "-2."), b"")
    assert [file.path for file in chains_in(bucket.paths())[0].files] == paths
    assert (bucket.chain_names(), sorted(bucket.paths(chain))) == ([chain], paths)
    assert bucket.paths(chain[:-1]) == []
    assert bucket.exists(paths[0])
    bucket.delete(paths)
    assert (bucket.paths(), bucket.exists(paths[0])) == ([], False)


@pytest.mark.slow
@pytest.mark.ci_cases(1)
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
