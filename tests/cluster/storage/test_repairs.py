"""After each repair that the runbook promises, a node takes writes, and starts with all of them."""

import json
import os
import shutil

import pytest

import zraft
from tests.cluster.harness import STEADY, read_events
from tests.cluster.state.test_databases import KEPT_LOG, MARKED, site_of, wait_until
from tests.cluster.storage.test_lost_files import (
    COMPACTED,
    SMALL_SEGMENTS,
    cut_short,
    empty,
    overwrite,
    rot,
)
from tests.support.databases import Sql
from zraft.protocol.node import GetStatus

pytestmark = [pytest.mark.cluster, pytest.mark.thorough]

SNAPSHOT, SEGMENT, TABLES = "snap/*.snap", "wal/*.wal", "state/Sql/tables.sqlite"
ALL_ROWS = "SELECT * FROM t ORDER BY id"
LONG = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1000000) SELECT max(i) FROM n"


def replace_by_copy(path):
    shutil.copy(path, path.with_name("copy")).replace(path)


def move_away(path):
    path.rename(path.parent.with_name("aside"))


def paths_in(event, directory):
    return [one["path"] for one in read_events(directory) if one["event"] == event]


@pytest.mark.parametrize("end", ["kill", "stop"])
@pytest.mark.parametrize(
    ("files", "lose"),
    [
        *((SNAPSHOT, lose) for lose in (os.unlink, empty, overwrite, rot)),
        *((SEGMENT, lose) for lose in (os.unlink, cut_short, move_away)),
        *((TABLES, lose) for lose in (os.unlink, replace_by_copy)),
    ],
)
def test_a_repair_keeps_all_rows_and_keys(files, lose, end):
    def is_repaired():
        status = site.cluster.up().ask("n1", GetStatus(verify=True), timeout_ms=30_000)
        is_left = status.snapshot_is_lost or (status.lost_file and files != TABLES)
        return (paths_in("storage.repairing", node) and not is_left) or None

    with (
        site_of(1, **COMPACTED, **SMALL_SEGMENTS) as site,
        site.cluster.client(timeout=60) as client,
    ):
        node = site.state("n1").parent
        for name in "abc":
            site.sql.add(name, 3000)  # a page each
        site.run("node", "stop", "n1")  # its snapshot is now a checkpoint
        site.cluster.restart("n1")
        keys = {f"k{n}": bytes([n]) * (1 << 20 if files == SEGMENT else 1) for n in range(7)}
        for key, value in keys.items():
            client.kv.put(key, value)
        site.sql.run("UPDATE t SET data = randomblob(3000) WHERE name = 'a'")

        lose(path := min(node.glob(files)))
        wait_until("it is repaired", is_repaired)
        assert paths_in("storage.repairing", node)[0] == str(
            path.parent if files == TABLES else path
        )
        if lose is move_away:
            wait_until("a gap", lambda: not path.with_name("00000002.wal").exists() or None)
            (node / "aside").rename(path)

        site.sql.add("later")
        client.kv.put("k-later", keys.setdefault("k-later", b"yes"))
        rows = site.sql.ask(ALL_ROWS)
        for _ in range(64):  # a full group, so SQLite's WAL has a commit
            site.sql.run("SELECT 1")
        site.run("node", end, "n1")
        site.cluster.restart("n1")
        assert site.sql.ask(ALL_ROWS) == rows
        assert {key: client.kv.get(key) for key in keys} == keys
        assert site.run("kv", "count", "k") == str(len(keys))
        assert not site.status("n1").lost_file


@pytest.mark.parametrize("restart", ["node restart n1", "cluster restart"])
def test_status_asks_for_a_restart_while_long_queries_fail(restart):
    def advice():
        problems = json.loads(site.run("cluster", "status", "--json"))["problems"]
        return str([one for one in problems if one["code"] == "file-lost"])

    # If n1 lagged behind a short log, the leader's snapshot would give it new tables.
    with site_of(3, snapshot=KEPT_LOG, **STEADY) as site:
        site.fill()
        shutil.rmtree(site.state("n1"))
        wait_until("the advice", lambda: "node restart n1" in advice() or None)
        site.state("n1").mkdir(exist_ok=True)  # as if only the tables were deleted
        said = site.run("doctor", expect=8)
        assert "of n1 are whole" not in said
        assert "of n2 are whole" in said
        with pytest.raises(zraft.ZraftError):
            site.sql.ask(LONG, at="n1", timeout=3)
        site.run(*restart.split())
        assert site.sql.ask(LONG, at="n1") == [(1_000_000,)]
        assert advice() == "[]"


def test_a_crash_costs_no_scan_and_the_advice_for_a_refused_copy_works_on_a_single_node():
    with site_of(1) as site:
        site.sql.run(MARKED)
        site.fill()
        rows, node = site.sql.count(), site.state("n1").parent
        for _ in range(2):
            site.run("node", "kill", "n1")
            site.damage("n1")  # in place, so a scan would refuse this start
            site.cluster.restart("n1")
        site.run("node", "kill", "n1")
        replace_by_copy(node / TABLES)
        assert "--accept-loss" in site.run("cluster", "up", expect=65)
        said = site.run("doctor", node, expect=8)
        assert "nothing is lost" not in said
        assert f"{node} --new-cluster NEW --accept-loss" in said
        said = site.run("doctor", node, "--new-cluster", "rescued", "--accept-loss", "-n", "1")
        try:
            assert "are damaged" in said
            with zraft.Client("rescued", environ=site.cluster.environ, timeout=60) as client:
                assert client.proxy(Sql).count() == rows
        finally:
            site.run("cluster", "down", "-C", "rescued", "--purge", "--yes")
