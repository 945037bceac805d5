"""The hold on real nodes, and a backup that is restored with a changed class."""

import subprocess
import sys

import pytest

import zraft
from tests.cluster.harness import wait_until
from tests.cluster.supervised import home
from tests.support.deploys import DATABASE, HIGHER_FEE, OTHER_SIGNATURE
from tests.support.objects import PRELUDE, class_from
from zraft.cluster.control import Cluster
from zraft.protocol.node import HoldClasses, ReleaseClasses

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

EDITED = DATABASE.replace(*HIGHER_FEE).replace(*OTHER_SIGNATURE)


def test_a_hold_lasts_until_the_code_is_new_and_a_restore_takes_the_new_code():
    def run(*words):
        command = [sys.executable, "-B", "-m", "zraft", *words]
        subprocess.run(command, env=place.environ, cwd=place.base, check=True, timeout=120)

    def install(source):
        (place.base / "till.py").write_text(PRELUDE + source)
        return class_from(source, "Till")

    def hold():
        return cluster.statuses()["n1"].hold

    with home() as place:
        old = install(DATABASE)
        run("cluster", "up", "-C", "first", "-n", "1", "--object", "till:Till")
        cluster = Cluster.open("first", place.environ)
        with zraft.Client("first", environ=place.environ, timeout=60) as client:
            assert client.proxy(old).pay(10) == 11
            run("backup", "save", "-C", "first", "till.zbak")
            index = cluster.ask("n1", HoldClasses()).index
            wait_until("the cut", lambda: (hold() and hold().is_ready) or None, timeout_ms=60_000)
            run("node", "restart", "-C", "first", "n1")
            assert (client.proxy(old).read(), hold().index) == (11, index)
            client.kv.put("keys", "go on")
            with pytest.raises(zraft.Busy, match="held while a class is deployed"):
                client.proxy(old, timeout=3).pay(10)
            new = install(EDITED)
            run("node", "restart", "-C", "first", "n1")  # the new build ends the hold
            assert (client.proxy(new).pay(10, "note"), hold()) == (26, None)
            cluster.ask("n1", HoldClasses())
            cluster.ask("n1", ReleaseClasses())
            assert client.proxy(new).pay(10, "note") == 41
        run("cluster", "down", "-C", "first")
        run("backup", "restore", "till.zbak", "-C", "second", "-n", "1", "--yes")
        with zraft.Client("second", environ=place.environ, timeout=60) as client:
            assert client.proxy(new).pay(20, "note") == 36
        run("cluster", "down", "-C", "second")
