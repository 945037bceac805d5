"""The recipes of docs/operate/backups.md for a continuous copy, with one host down."""

import contextlib
import sqlite3

import psutil
import pytest

from tests.cluster.harness import wait_until
from tests.runbook.harness import recipe, three_hosts

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]


@contextlib.contextmanager
def following(host, command):
    """Run a follower from its first full backup to its last round."""
    process = psutil.Process(int(host.sh(f"{command} echo $!").splitlines()[0]))

    def has_ended():
        with contextlib.suppress(psutil.NoSuchProcess):
            return process.status() == psutil.STATUS_ZOMBIE or None
        return True

    try:
        wait_until(
            "the full backup", lambda: next(host.files.glob("copy/2*/*"), None), timeout_ms=60_000
        )
        yield
        process.terminate()
        wait_until("the follower ends", has_ended, timeout_ms=60_000)
    finally:
        with contextlib.suppress(psutil.NoSuchProcess):
            process.kill()


def test_a_copy_gives_the_newest_state_and_the_database_before_a_mistake():
    with three_hosts() as site:
        a, _, c, d, _ = site.hosts.values()
        a.sh("zraft key add copier --role admin > ../d/prod.zraft")
        d.sh("zraft cluster use prod.zraft && mkdir copy")
        a.sh("zraft sqlite shell shop 'CREATE TABLE orders AS SELECT 4711 AS id'")
        c.power_off()
        a.sh("zraft cluster wait --for leader")

        mkdir, follow = recipe("Keep a continuous copy")
        site.run([mkdir])
        with following(a, follow.command), following(d, "zraft backup follow copy -C prod &"):
            mistake = a.sh("date -u +%FT%T.%6NZ").strip()
            a.sh("zraft sqlite shell shop 'DELETE FROM orders' && zraft kv put hello world")

        assert "yes" in site.run(recipe("Alert when the copy is old"))[0]
        assert site.run(recipe("Test the copy"))[2] == "world\n"
        site.run(
            step._replace(command=step.command.replace("1d", mistake))
            for step in recipe("Get yesterday's SQLite file")
        )
        with contextlib.closing(sqlite3.connect(a.files / "yesterday.db")) as db:
            assert db.execute("SELECT id FROM orders").fetchall() == [(4711,)]

        for host in (a, site.b):
            host.power_off()
        d.sh("zraft backup fetch copy latest.zbak")
        d.sh("zraft backup restore latest.zbak -C again -n 1 --yes")
        assert d.sh("zraft kv get hello -C again") == "world\n"
        assert d.sh("zraft sqlite shell shop 'SELECT id FROM orders' -C again").count("4711") == 0
