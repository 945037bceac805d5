"""A `zraft.Database` on real nodes: beside the store, through accidents, backups and power cuts.

`ZRAFT_TEST_CUTS=100` sets the number of power cuts, and `ZRAFT_TEST_SEED` their losses.
"""

import asyncio
import json
import os
import random
import resource
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing, contextmanager
from functools import partial
from itertools import count
from pathlib import Path

import pytest

import zraft
from tests.cluster import harness
from tests.cluster.harness import STEADY
from tests.cluster.in_process import run_in_process
from tests.cluster.machines import machines
from tests.cluster.storage.test_lost_files import rot
from tests.cluster.supervised import home
from tests.support.databases import Sql
from tests.support.shop import Jobs
from zraft.cluster.backup import backups
from zraft.faults.crashpoints import POINTS
from zraft.protocol.node import CrashAt
from zraft.storage.snapshots.reader import verify_snapshot

pytestmark = pytest.mark.cluster

ROOT = Path(__file__).parents[3]
CUTS = int(os.environ.get("ZRAFT_TEST_CUTS") or 4)
KEPT_LOG = {"min_log_bytes": 16_384}  # frequent snapshots, but none for a follower that lags
SHORT_LOG = {**KEPT_LOG, "trailing_entries": 0, "trailing_bytes": 0, "held_bytes": 0}
MARKED = "INSERT INTO t (name, data) VALUES ('marked', 'a text ' || 'to damage')"

wait_until = partial(harness.wait_until, timeout_ms=60_000)


class Site:
    """A cluster with `Sql`, and the command line for it."""

    def __init__(self, cluster):
        self.cluster, self.sql = cluster, cluster.proxy(Sql, timeout=60)
        self._names = count()

    def run(self, *words, expect=0):
        environ = {**self.cluster.environ, "ZRAFT_CLUSTER": self.cluster.name}
        done = run_in_process([*map(str, words)], environ, cwd=ROOT)
        assert done.returncode == expect, done
        return " ".join((done.stdout + done.stderr).decode().split())

    def state(self, node):
        return self.cluster.up().directory / node / "state"

    def status(self, node):
        return self.cluster.up().statuses(timeout_ms=5000)[node]

    def fill(self, *nodes):
        """Write until these nodes, or all that run, have taken another snapshot."""

        def statuses():
            found = filter(None, self.cluster.up().statuses().values())
            return [one for one in found if one.name in nodes or not nodes]

        last = max(one.commit for one in statuses())
        while min(one.snapshot_index for one in statuses()) <= last + 5:
            self.sql.add(f"{next(self._names):2000}")

    def check_equal(self):
        self.cluster.wait(f"up={len(self.cluster.nodes)}", "converged")
        for part in range(10):  # all rows of a long run would not fit into one result
            select = f"SELECT id, data FROM t WHERE id % 10 = {part} ORDER BY id"
            rows = self.sql.ask(select)
            assert all(self.sql.ask(select, at=node) == rows for node in self.cluster.nodes)
        said = self.run("doctor")
        assert said.count("are whole") == len(self.cluster.nodes), said[-400:]

    def damage(self, node):
        path = self.state(node) / "Sql/tables.sqlite"
        path.write_bytes(path.read_bytes().replace(b"a text to damage", b"a test to damage"))


@contextmanager
def site_of(nodes, machine=None, objects=(Sql,), **settings):
    settings = {"snapshot": SHORT_LOG, **settings}
    with (
        home() as place,
        zraft.start(
            machine, objects=objects, nodes=nodes, settings=settings, environ=place.environ
        ) as cluster,
    ):
        yield Site(cluster)


@pytest.mark.thorough
def test_it_lives_beside_keys_locks_watches_and_other_classes():
    with site_of(1, objects=[Sql, Jobs]) as site, site.cluster.client(timeout=60) as client:
        counts = client.watch(Sql).count()
        assert next(counts) == 0
        with client.lock("tables", ttl=600) as lock:
            fenced = client.proxy(Sql, fence=lock)
            assert (fenced.add("a"), next(counts)) == (1, 1)
        counts.close()
        with pytest.raises(zraft.LockLost):
            fenced.add("b")
        client.kv.put("key", "value")
        client.proxy(Jobs).add("pack")
        site.fill()
        rows = site.sql.add("last")
        site.cluster.kill("n1")
        site.cluster.restart("n1")
        assert (client.kv.get("key"), client.proxy(Jobs).count()) == (b"value", 1)
        assert site.sql.count(consistency="stale") == rows
        with pytest.raises(sqlite3.IntegrityError, match="SQLITE_CONSTRAINT_UNIQUE"):
            site.sql.add("last")
        assert "checkpoint" in site.run("snapshot", "show", "n1")
        assert site.status("n1").sqlite_version == sqlite3.sqlite_version


@pytest.mark.thorough
def test_a_follower_that_missed_the_log_gets_the_files_and_keeps_only_a_checkpoint():
    with site_of(3, Sql, (), **STEADY) as site:
        assert site.sql.count() == 0
        (behind,) = site.cluster.kill("follower")
        site.fill()
        site.cluster.restart(behind)
        site.check_equal()
        assert [event["peer"] for event in site.cluster.events("snapshot.sent")] == [behind]
        site.sql.add("one more")
        wait_until(
            "a checkpoint", lambda: site.status(behind).counters["snapshot.lacks_files"] or None
        )


@pytest.mark.thorough
def test_a_lone_node_replays_and_can_feed_the_follower_that_its_quorum_needs():
    with site_of(3, **STEADY) as site:
        site.sql.add("first")
        site.cluster.kill("n3")
        site.fill()
        rows = site.sql.add("after the checkpoint")
        site.cluster.wait("converged")
        site.run("node", "stop", "n1,n2")
        site.cluster.up().act("start", ["n1"])
        assert site.sql.count(consistency="stale") == rows
        site.cluster.up().act("start", ["n3"])
        assert site.sql.add("with n3") == rows + 1


@pytest.mark.thorough
def test_it_is_added_to_a_running_store_and_obeys_rights():
    with machines(2, in_process=True) as (host, laptop):
        for line in (
            f"cluster up -n 1 --host {host.address} --http off",
            "kv put key value",
            "snapshot take all",
            "cluster up --object tests.support.databases:Sql",
            "user add reader",
            "role add reader",
            "role grant reader read --key zraft/object/Sql",
            "user grant reader reader",
            "node restart n1",
        ):
            host.zraft(*line.split())
        access = host.zraft("key", "add", "reader", "--user", "reader")
        (host.home.parent / "reader.zraft").write_text(access)
        laptop.zraft("cluster", "use", "reader.zraft")
        with (
            zraft.Client(environ=host.environ, timeout=60) as owner,
            zraft.Client("reader", environ=laptop.environ, timeout=60) as reader,
        ):
            owner.proxy(Sql).add("a")
            with pytest.raises(zraft.PermissionDenied):
                reader.proxy(Sql).add("b")
            owner.proxy(Sql).add("c")
            host.zraft("node", "restart", "n1")
            assert (reader.proxy(Sql).count(), owner.kv.get("key")) == (2, b"value")


@pytest.mark.thorough
def test_a_node_knows_that_an_injected_power_cut_may_have_taken_its_last_results():
    def lost_index_after(*flags):
        site.sql.add(f"before {flags}")
        site.run("node", "kill", "n1", *flags)
        site.run("node", "start", "n1")
        site.sql.count()
        trailer = (site.state("n1").parent / "settled").read_bytes().rpartition(b"\0")[2]
        return json.loads(trailer.partition(b" ")[2])["lost_index"]

    with site_of(1) as site:
        site.run("fault", "track-writes", "n1")
        assert lost_index_after() == 0
        assert lost_index_after("--power-cut") > 0


@pytest.mark.thorough
def test_a_power_cut_at_each_step_of_a_commit_a_checkpoint_and_a_restore():
    def has_crashed():
        site.sql.add(f"{point} {next(numbers):2000}")
        return f"crash point {point}" in (site.state("n3").parent / "err").read_text() or None

    numbers, supervisor = count(), {"crash_limit": 100, "backoff_min_ms": 10, "backoff_max_ms": 50}
    with site_of(3, supervisor=supervisor, **STEADY) as site:
        site.run("fault", "track-writes", "n3")
        for point in [point for point in POINTS if point.startswith("state.")]:
            site.cluster.wait("up=3", "converged")
            site.cluster.up().ask("n3", CrashAt(point))
            if point in {"state.discarded", "state.staged"}:
                cut = site.cluster.faults.partition([["n3"]])
                site.fill("n1", "n2")
                site.run("fault", "heal", cut.id)
            wait_until(point, has_crashed)
        site.check_equal()
        assert site.cluster.events("node.failed") == []


@pytest.mark.thorough
def test_each_accident_ends_in_a_clear_error_and_one_command_repairs_it(tmp_path):
    def put(source):
        shutil.rmtree(site.state("n3"))
        if source:
            shutil.copytree(source, site.state("n3"))

    with site_of(3, **STEADY) as site:
        site.sql.run(MARKED)
        for source, words in (
            (None, "they are gone"),
            (tmp_path / "older", "they end at entry"),
            (site.state("n2"), "they belong to another node"),
        ):
            site.fill()
            site.run("node", "stop", "n3")
            if source == tmp_path / "older":
                shutil.copytree(site.state("n3"), source)
                site.cluster.restart("n3")
                site.fill()
                site.run("node", "stop", "n3")
            put(source)
            assert words in site.run("doctor", expect=8)
            said = site.run("node", "start", "n3", expect=65)
            assert words in said
            assert "node replace n3" in said
            site.run("node", "replace", "n3", "--yes")
            site.check_equal()
        site.run("node", "stop", "n3")
        site.damage("n3")
        assert "a row is damaged" in site.run("doctor", site.state("n3").parents[1], expect=8)
        site.run("node", "replace", "n3", "--yes")
        site.check_equal()


@pytest.mark.thorough
def test_a_snapshot_repairs_a_running_node_whose_command_touches_a_damaged_row():
    # With a short log, n3 might lag and get a snapshot, which replaces the damaged row.
    with site_of(3, snapshot=KEPT_LOG, **STEADY) as site:
        site.sql.run(MARKED)
        site.fill()
        site.run("node", "stop", "n3")
        site.damage("n3")
        site.cluster.restart("n3")
        site.cluster.wait("up=3", "converged")
        assert site.cluster.events("repair.begun") == []
        site.sql.run("DELETE FROM t WHERE name = 'marked'")
        (ended,) = wait_until("a repair", lambda: site.cluster.events("repair.ended") or None)
        assert ended["node"] == "n3"
        site.check_equal()


@pytest.mark.thorough
def test_a_snapshot_repairs_a_node_that_meets_a_damaged_row_during_its_start():
    with site_of(3, snapshot=KEPT_LOG, **STEADY) as site:
        site.sql.run(MARKED)
        site.fill()
        site.run("node", "stop", "n3")
        site.damage("n3")
        site.sql.run("DELETE FROM t WHERE name = 'marked'")
        site.cluster.restart("n3")
        (ended,) = wait_until("a repair", lambda: site.cluster.events("repair.ended") or None)
        assert ended["node"] == "n3"
        site.check_equal()
        assert site.cluster.events("node.failed") == []


@pytest.mark.thorough
@pytest.mark.needs("linux")
def test_a_node_without_room_for_its_tables_stops_alone_and_loses_nothing():
    with site_of(3, storage={"segment_bytes": 65_536, "prealloc_bytes": 65_536}, **STEADY) as site:
        node = site.cluster.leader()
        resource.prlimit(site.status(node).pid, resource.RLIMIT_FSIZE, (1 << 20, 1 << 20))
        assert [site.sql.add(str(number), 300_000) for number in range(6)] == [1, 2, 3, 4, 5, 6]
        (failed,) = wait_until("it stops", lambda: site.cluster.events("node.failed") or None)
        assert (failed["node"], failed["exit_code"]) == (node, 74)
        assert "state/Sql" in failed["error"]
        site.cluster.restart(node)
        site.check_equal()


@pytest.mark.thorough
def test_a_backup_can_be_read_and_restored_and_damage_in_it_is_found(tmp_path):
    def check_copy(name, *words):
        try:
            site.run(*words, "-n", "1")
            with zraft.Client(name, environ=site.cluster.environ, timeout=60) as client:
                assert client.proxy(Sql).add("new") == rows + 1
                site.run("node", "restart", "n1", "-C", name)
                assert client.proxy(Sql).count() == rows + 1
        finally:
            site.run("cluster", "down", "-C", name, "--purge", "--yes")

    with site_of(1) as site:
        site.sql.run(MARKED)
        site.fill()
        rows, backup, node = site.sql.add("last"), tmp_path / "good.zbak", site.state("n1").parent
        site.run("node", "stop", "n1")
        assert "all entries of n1 apply" in site.run("doctor", node, "--replay")
        check_copy("rescued", "doctor", node, "--new-cluster", "rescued", "--accept-loss")
        site.cluster.restart("n1")
        site.run("backup", "save", backup)
        said = site.run("backup", "verify", backup, "--extract", tmp_path / "out")
        assert f"extracted {tmp_path}/out/Sql/tables.sqlite" in said
        assert "exists" in site.run("backup", "verify", backup, "--extract", tmp_path, expect=2)
        with closing(sqlite3.connect(tmp_path / "out/Sql/tables.sqlite")) as plain:
            assert plain.execute("SELECT count(*) FROM t").fetchone() == (rows,)
        check_copy("copy", "backup", "restore", backup, "-C", "copy", "--yes")
        site.run("node", "stop", "n1")
        site.damage("n1")
        site.cluster.restart("n1")
        site.run("backup", "save", tmp_path / "bad.zbak")
        assert "a row is damaged" in site.run("backup", "verify", tmp_path / "bad.zbak", expect=65)
        site.run("backup", "verify", tmp_path / "bad.zbak", "--skip-hash-check")


@pytest.mark.thorough
def test_without_a_full_snapshot_only_the_nodes_own_host_can_save_a_backup():
    with machines(2, in_process=True) as (host, laptop):
        up = f"cluster up -n 1 --host {host.address} --http off"
        host.zraft(*up.split(), "--object", "tests.support.databases:Sql")
        access = host.zraft("key", "add", "far", "--role", "admin")
        (host.home.parent / "far.zraft").write_text(access)
        laptop.zraft("cluster", "use", "far.zraft")
        with zraft.Client(environ=host.environ, timeout=60) as client:
            for _ in range(3):  # these results make a checkpoint due
                client.proxy(Sql).run("SELECT zeroblob(3000000)")
        checkpoint = wait_until("a checkpoint", lambda: next(host.home.rglob("*.snap"), None))
        (obstacle := checkpoint.with_name("writing.tmp")).mkdir()
        save = "backup", "save", "far.zbak", "-C", "far"
        assert "on the host of n1" in laptop.zraft(*save, expect=6)
        host.zraft("backup", "save", "near.zbak")
        obstacle.rmdir()
        laptop.zraft(*save)
        for name in ("near.zbak", "far.zbak"):
            host.zraft("backup", "verify", name)


@pytest.mark.thorough
def test_a_replay_does_not_blame_the_command_that_meets_a_damaged_page():
    with site_of(1) as site:
        site.fill()
        site.run("node", "stop", "n1")
        path = site.state("n1") / "Sql/tables.sqlite"
        content = bytearray(path.read_bytes())
        with closing(sqlite3.connect(path)) as plain:
            (page,) = plain.execute(
                "SELECT rootpage FROM sqlite_master WHERE name = 't'"
            ).fetchone()
        content[(page - 1) * 4096] = 0
        path.write_bytes(content)
        site.cluster.restart("n1")
        with pytest.raises(zraft.OutcomeUnknown):
            site.sql.add("sound", timeout=3)
        said = site.run("doctor", site.state("n1").parent, "--replay", expect=70)
        assert ("no command is the cause" in said, "malformed" in said) == (True, True)


@pytest.mark.thorough
def test_doctor_reads_again_if_the_node_replaces_its_snapshot_meanwhile(monkeypatch):
    def copy_late(member):
        monkeypatch.setattr(backups, "copy_state", copy_state)
        site.fill()
        site.run("node", "stop", "n1")
        return copy_state(member)

    copy_state = backups.copy_state
    monkeypatch.setattr(backups, "copy_state", copy_late)
    with site_of(1) as site:
        site.fill()
        assert "are whole" in site.run("doctor")


@pytest.mark.thorough
@pytest.mark.parametrize("end", ["stop", "kill"])
def test_doctor_rescues_the_tables_if_a_compacted_log_has_lost_its_snapshot(end):
    with site_of(1) as site:
        site.fill()
        site.run("snapshot", "take", "n1")
        rows, node = site.sql.add("last"), site.state("n1").parent
        site.run("node", end, "n1")
        for path in node.glob("snap/*.snap"):
            path.unlink()
        site.run("doctor", node, "--new-cluster", "rescued", "--accept-loss", "-n", "1")
        try:
            with zraft.Client("rescued", environ=site.cluster.environ, timeout=60) as client:
                # The files of a killed node may lag behind its log.
                assert client.proxy(Sql).count() in ({rows} if end == "stop" else {rows - 1, rows})
        finally:
            site.run("cluster", "down", "-C", "rescued", "--purge", "--yes")


@pytest.mark.thorough
def test_doctor_takes_no_stray_file_for_a_snapshot():
    with site_of(1) as site:
        site.fill()
        (site.state("n1").parent / "snap/backup.snap").write_text("someone's copy")
        assert "are whole" in site.run("doctor")


@pytest.mark.thorough
def test_a_snapshot_rescues_files_that_were_deleted_under_a_running_node():
    with site_of(1) as site:
        site.fill()
        rows = site.sql.count()
        shutil.rmtree(site.state("n1"))
        site.sql.add("later")
        site.cluster.restart("n1")
        assert site.sql.count() == rows + 1


@pytest.mark.thorough
def test_a_request_reuses_no_damaged_snapshot():
    with site_of(1) as site:
        site.fill()
        site.run("snapshot", "take", "n1")
        snapshots = site.state("n1").with_name("snap")
        rot(max(snapshots.glob("*.snap")))
        site.run("snapshot", "take", "n1")
        verify_snapshot(max(snapshots.glob("*.snap")))


@pytest.mark.thorough
def test_a_snapshot_rescues_the_main_file_if_its_wal_is_left():
    with site_of(1) as site:
        site.fill()
        rows = site.sql.count()
        (site.state("n1") / "Sql/tables.sqlite").unlink()
        wait_until("it is rescued", lambda: not site.status("n1").snapshot_is_lost or None)
        site.sql.add("later")
        site.cluster.kill("n1")
        site.cluster.restart("n1")
        assert site.sql.count() == rows + 1


@pytest.mark.thorough
def test_a_rolling_restart_migrates_and_the_cluster_outlives_a_long_command(tmp_path):
    def install(*scripts):
        schema = dict(enumerate([Sql.schema[1], *scripts], 1))
        source = f"from tests.support import databases\nclass Sql(databases.Sql): schema = {schema}"
        (tmp_path / "migrating.py").write_text(source)

    def codes():
        problems = json.loads(site.run("cluster", "status", "--json"))["problems"]
        return {one["code"] for one in problems}

    install()
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(tmp_path)
        patch.setenv("PYTHONPATH", str(ROOT))
        with site_of(3, objects=["migrating:Sql"]) as site:
            site.sql.run("INSERT INTO t (data) VALUES (1), (1)")
            numbers = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 3000000)"
            slow = f"{numbers} UPDATE t SET data = data + (SELECT max(i) FROM n)"
            install(f"{slow}; CREATE UNIQUE INDEX once ON t (data)")
            site.run("cluster", "restart")
            wait_until("it fails", lambda: "migration-failed" in codes() or None)
            site.cluster.wait("up=3", "converged")
            with site.cluster.client(timeout=3) as client, pytest.raises(zraft.Busy):
                client.proxy(Sql).add("in between")
            assert "stays at version 1: schema[2], line 1: UNIQUE" in site.run("cluster", "status")
            install(slow)
            site.run("cluster", "restart")
            wait_until("it ran", lambda: site.sql.ask("SELECT data FROM t")[0] != (1,) or None)
            site.sql.add("after")
            assert site.sql.ask("SELECT data FROM t WHERE id < 3") == 2 * [(3_000_001,)]
            site.cluster.wait("converged")
            assert codes().isdisjoint({"migration-failed", "sqlite-differs", "worker-missing"})


@pytest.mark.thorough
@pytest.mark.timeout(900 + 20 * CUTS)
def test_power_cuts_that_tear_sqlites_files_lose_and_double_nothing():
    async def write(sql):
        while not is_done:
            name = str(next(names))
            acknowledged[name] = await sql.add(name, 300)  # a second run would break UNIQUE
            await asyncio.sleep(0.02)

    def cut():
        before = len(acknowledged)
        wait_until("writes flow", lambda: len(acknowledged) > before + 20 or None)
        targets = draws.choice(["all", "all", "n1", "n2", "n3"])
        found = site.cluster.faults.power_cut(targets, seed=draws.randrange(1, 1 << 31))
        losses.extend(loss.lost_bytes for loss in found.values() if loss)
        assert not any(one.failure for one in site.cluster.up().act("start", [*found]))

    async def main():
        nonlocal is_done
        async with site.cluster.async_client(timeout=120) as client, asyncio.TaskGroup() as group:
            for _ in range(8):
                group.create_task(write(client.proxy(Sql)))
            for _ in range(CUTS):
                await asyncio.to_thread(cut)
            is_done = True

    draws = random.Random(int(os.environ.get("ZRAFT_TEST_SEED") or 1))
    names, acknowledged, losses, is_done = count(), {}, [], False
    with site_of(3, snapshot=SHORT_LOG | {"min_log_bytes": 65_536}) as site:
        asyncio.run(main())
        assert dict(site.sql.ask("SELECT name, id FROM t")) == acknowledged
        site.check_equal()
        assert site.cluster.events("node.failed") == []
        sent = len(site.cluster.events("snapshot.sent"))
    torn = sum(lost > 16_384 for lost in losses)  # more than the log's batches have
    sys.stderr.write(f"{len(acknowledged)} rows; {torn} of {len(losses)} torn; {sent} transfers\n")
    assert torn


@pytest.mark.thorough
def test_the_example_runs():
    with home() as place:
        words = [sys.executable, "-m", "examples.orders"]
        said = subprocess.check_output(words, env=place.environ, cwd=ROOT, text=True)
    assert said.splitlines()[1:] == ["out of stock: pear", "apples: 2", "unshipped: [(2, 'bob')]"]
