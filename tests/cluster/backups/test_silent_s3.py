"""The commands end when they are told to, although S3 is silent."""

import os
import signal

import pytest

from tests.cluster.cli.test_cli import InProcessShell
from tests.cluster.harness import STEADY, live_cluster, wait_until
from tests.support.faulty_s3 import URL, Request, faulty_s3
from tests.support.s3 import start_obstore

pytestmark = [pytest.mark.cluster, pytest.mark.local_paths, pytest.mark.thorough]


@pytest.fixture(scope="module", autouse=True)
def obstore_runs():
    start_obstore()


@pytest.fixture
def server():
    with faulty_s3() as running:
        yield running


@pytest.fixture
def zraft(server, borrow):
    with borrow(live_cluster, 1, settings=STEADY) as live:
        shell = InProcessShell(live)
        shell.environ |= server.environ
        yield shell


def test_a_timeout_ends_each_command(server, zraft, tmp_path):
    server.fault = Request.stay_silent
    for verb, *more in [["list"], ["follow"], ["fetch", str(tmp_path / "new")]]:
        error = zraft.error("backup", verb, URL, *more, "--timeout", "1s", expect=74)
        assert error["why"] == "no progress for 1.0s"


def test_one_signal_ends_a_follower_and_a_fetch_of_records(server, zraft, tmp_path):
    with zraft.background("backup", "follow", URL, "--every", "50ms") as follower:
        wait_until("a full backup is stored", lambda: server.objects or None, timeout_ms=60_000)
        zraft.run("kv", "put", "silent", os.urandom(4).hex())
        wait_until("a record is stored", lambda: len(server.objects) > 1 or None, timeout_ms=60_000)
        server.fault = Request.stay_silent
        assert server.is_asked.wait(30)
        follower.send_signal(signal.SIGTERM)
        assert follower.wait(timeout=40) == 74

    server.is_asked.clear()
    server.fault = lambda request: request.key.endswith(".changes") and request.stay_silent()
    with zraft.background("backup", "fetch", URL, str(tmp_path / "new")) as fetch:
        assert server.is_asked.wait(60)
        fetch.send_signal(signal.SIGINT)
        assert fetch.wait(timeout=30) in {130, -signal.SIGINT}
    assert not list(tmp_path.iterdir())
