"""No way to take a backup of a real cluster keeps the deleted rows of `zraft.sqlite`."""

import zlib
from contextlib import closing

import pytest

from tests.cluster.backups.following import Clock, client_of, driven, fetched
from tests.cluster.cli.test_cli import InProcessShell
from tests.cluster.harness import STEADY, live_cluster
from tests.support.restores import RecordingReporter
from zraft.cluster.backup import scrubbing
from zraft.cluster.backup.backups import verify_backup
from zraft.cluster.backup.continuous import assembly
from zraft.cluster.backup.fold import store_reader
from zraft.sqlite.admin.exporting import export_from_copy
from zraft.sqlite.connecting import open_in
from zraft.sqlite.store.cluster import SharedCluster
from zraft.sqlite.store.writer import Writer
from zraft.storage.backups import read_sections

pytestmark = [pytest.mark.cluster, pytest.mark.local_paths, pytest.mark.thorough]


def words_in(items):
    blocks = b"".join(zlib.decompress(item[1]) for item in items if b"/b/" in item[0])
    return {word for word in ("kept", "gone", "late") if word.encode() in blocks}


def items_of(path):
    reader = store_reader(read_sections(verify_backup(path)))
    return [row for rows in reader.items() for row in rows]


def test_saved_followed_and_fetched_backups_lack_deleted_rows(tmp_path, monkeypatch):
    (dest := tmp_path / "copy").mkdir()
    with (
        live_cluster(1, settings=STEADY) as live,
        client_of(live) as client,
        closing(open_in(SharedCluster(client), "shop", isolation_level=None)) as db,
    ):
        db.executescript("""
            PRAGMA secure_delete = OFF;
            CREATE TABLE t (v);
            INSERT INTO t VALUES ('kept'), ('gone'), (printf('%.*c', 9000, '.') || 'gone');
            DELETE FROM t WHERE v LIKE '%gone';
        """)
        assert words_in(client.kv.scan()) == {"kept", "gone"}
        InProcessShell(live).run("backup", "save", str(tmp_path / "saved"))
        assert words_in(items_of(tmp_path / "saved")) == {"kept"}

        with driven(live, dest, Clock(monkeypatch)) as follower:
            assert words_in(items_of(next(dest.glob("*/*.zbak")))) == {"kept"}
            db.execute("INSERT INTO t VALUES ('late')")
            follower.round()
            assert follower.endings == []  # although the backup's blocks differ from the cluster's
        assert words_in(fetched(dest, tmp_path / "fetched").items) == {"kept", "late"}

        # The export erases in its own file, so it need not scrub or load the whole backup first.
        monkeypatch.delattr(scrubbing, "UnusedBytes")
        monkeypatch.delattr(assembly, "verify_backup")
        path, newest = tmp_path / "shop.db", {"before_us": None, "chain": None}
        report = RecordingReporter()
        export_from_copy(follower.destination, "shop", path, report, may_replace=False, **newest)
        assert {"0 MiB checked", "0 MiB copied"} <= {*report.steps}
        assert [word in path.read_bytes() for word in (b"late", b"gone")] == [True, False]


def test_a_full_backup_without_records_lacks_the_rows_of_a_commit_under_way(tmp_path, monkeypatch):
    def back_up_and_decide(*arguments):
        assert words_in(client.kv.scan()) == {"kept", "late"}
        with driven(live, dest, Clock(monkeypatch), full_only=True):
            decide(*arguments)

    (dest := tmp_path / "copy").mkdir()
    with (
        live_cluster(1, settings=STEADY) as live,
        client_of(live) as client,
        closing(open_in(SharedCluster(client), "shop", isolation_level=None)) as db,
    ):
        db.execute("CREATE TABLE t AS SELECT 'kept'")
        decide = Writer._decide
        monkeypatch.setattr(Writer, "_decide", back_up_and_decide)
        db.execute("INSERT INTO t VALUES (printf('%.*c', 600000, '.') || 'late' || zeroblob(9000))")
    assert words_in(items_of(next(dest.glob("*/*.zbak")))) == {"kept"}


def test_each_way_warns_of_a_database_that_it_cannot_scrub(tmp_path, monkeypatch):
    (dest := tmp_path / "copy").mkdir()
    with live_cluster(1, settings=STEADY) as live, client_of(live) as client:
        client.kv.put("sqlite/shop/b/00000000", "a block without a head")
        zraft = InProcessShell(live)
        with driven(live, dest, Clock(monkeypatch)) as follower:
            (warning,) = follower.report.warnings
        assert warning.startswith('the database "shop" is damaged, so the backup keeps')
        for words in (["save"], ["fetch", str(dest)]):
            done = zraft.run("backup", *words, str(tmp_path / words[0]))
            assert warning in done.stderr.decode()
