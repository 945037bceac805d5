"""`export --before`. tests/releases/test_sqlite_stamps.py has real writers, also of 0.13.0."""

import re
import sqlite3
from contextlib import closing

import pytest

from tests.support.sqlite_bench import KEYS, LARGE, lose_request
from tests.unit.sqlite.admin.test_files_in_and_out import Report, imported, make
from zraft import clock
from zraft.errors import Conflict, Full, NotFound
from zraft.inputs.times import format_time, parse_time_us
from zraft.sqlite.admin.catalog import database_in, drop
from zraft.sqlite.admin.exporting import export_file
from zraft.sqlite.admin.past import recent_commits
from zraft.sqlite.store import writer
from zraft.sqlite.store.layout import State

NOW = 1000


class Story:
    """The database "db", made at the time 10. Times are microseconds."""

    def __init__(self, site, path):
        self.site, self.path = site, path
        self.drop()
        site.compact()
        self.commit(10, "CREATE TABLE t AS SELECT 0 AS v")

    def set_clock(self, time_us):
        clock.replace(
            loop_ns=lambda: self.site.bench.now_ms * 10**6, wall_ns=lambda: time_us * 1000
        )

    def commit(self, time_us, sql=None):
        self.set_clock(time_us)
        self.site.connect().execute(sql or f"UPDATE t SET v = {time_us}")

    def commit_without_stamp(self, time_us):
        stamp = self.site.kv[KEYS.stamp]
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(writer, "encode_stamp", lambda *_: stamp)
            self.commit(time_us)

    def drop(self):
        drop(database_in(self.site.process(), "db"))

    def export(self, time_us, process=None):
        self.set_clock(NOW)
        database = database_in(process or self.site.process(), "db")
        return export_file(database, self.path, Report(), may_replace=False, before_us=time_us)[1]

    def before(self, time_us, process=None):
        """Return the value in the file, the times of the commits around it, and any drop."""
        period = self.export(time_us, process)
        with closing(sqlite3.connect(self.path)) as db:
            assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
            (value,) = db.execute("SELECT v FROM t").fetchone()
        self.path.unlink()
        following = period.next_commit and period.next_commit.time_us
        return (value, period.last_commit.time_us, following, *["dropped"] * period.is_dropped)

    def refusal(self, time_us, reason):
        """Return the spans of time that the refusal offers."""
        with pytest.raises(NotFound, match=reason) as caught:
            self.export(time_us)
        assert list(self.path.parent.iterdir()) == []
        backup = f"export db good.db --from DEST --before {format_time(time_us)}"
        assert (backup in str(caught.value)) == (time_us <= NOW)
        offers = re.findall(r"has the times from (\S+) to (\S+)", str(caught.value))
        return [tuple(parse_time_us(text, NOW) for text in offer) for offer in offers]


@pytest.fixture
def story(site, tmp_path):
    return Story(site, tmp_path / "out.db")


def test_a_commit_at_the_very_time_is_left_out(story):
    story.commit(20)
    assert story.before(11) == story.before(20) == (0, 10, 20)
    assert story.before(21) == story.before(NOW) == (20, 20, None)
    assert story.refusal(10, "before the oldest commit") == [(11, NOW)]
    assert story.refusal(NOW + 1, "in the future") == [(11, NOW)]


def test_the_first_late_commit_in_the_log_counts_when_the_clocks_differ(story):
    for time_us in (40, 20, 30, 50, 2 * NOW):
        story.commit(time_us)
    assert story.before(25) == story.before(40) == (0, 10, 40)
    assert story.before(41) == (30, 30, 50)
    assert story.refusal(NOW + 1, "in the future") == [(11, NOW)]


def test_a_commits_own_time_selects_it_whatever_the_clocks_before_it(story):
    for time_us in (40, 20, 2 * NOW, 50):
        story.commit(time_us)
    assert story.before(20) == (40, 40, 20)
    assert story.before(2 * NOW) == (20, 20, 2 * NOW)
    assert story.before(50) == (2 * NOW, 2 * NOW, 50)


@pytest.mark.parametrize("slow", [[20], [20, 21], [30, 20, 15]])
def test_a_compacted_commit_counts_although_slower_clocks_have_followed_it(story, site, slow):
    for time_us in (40, *slow):
        story.commit(time_us)
    site.compact()
    story.commit(22)
    assert story.refusal(35, "slower clock") == story.refusal(40, "slower clock") == [(41, NOW)]
    assert story.before(41) == (22, 22, None)
    story.commit(50)
    story.commit(45)
    assert [item.key for item in site.kv.scan(KEYS.peaks)] == [KEYS.peak(50)]


def test_a_commit_leaves_no_peak_while_the_clocks_agree(story, site):
    for time_us in (20, 20, 30):
        story.commit(time_us)
    assert site.kv.count(KEYS.peaks) == 0


def test_a_compacted_stamp_counts_although_a_commit_without_one_has_followed_it(story, site):
    story.commit(40)
    story.commit_without_stamp(15)
    site.compact()
    story.commit(20)
    assert story.refusal(35, "no stamp") == [(41, NOW)]


def test_a_clock_in_a_wrong_year_spoils_no_time_once_its_commit_has_left_the_history(story, site):
    for time_us in (10**15, 40, 20):
        story.commit(time_us)
    site.compact()
    assert story.refusal(35, "slower clock") == [(41, NOW)]


def test_the_recent_commits_are_those_that_follow_a_state_in_the_history(story, site):
    story.commit(20)
    story.commit_without_stamp(30)
    story.commit(40, "UPDATE t SET v = zeroblob(600000)")
    size = site.head().size
    story.commit(45, "DELETE FROM t")
    story.drop()
    story.commit(50, "CREATE TABLE t AS SELECT 0 AS v")
    story.commit(60)

    def listed(limit):
        commits, total = recent_commits(database_in(site.process(), "db"), limit)
        return [(stamp and stamp.time_us, size) for stamp, size in commits], total

    commits = [(20, 4096), (None, 4096), (40, size), (45, size + 4096), (60, 4096)]
    assert (listed(9), listed(2)) == ((commits, 5), (commits[3:], 5))


@pytest.mark.parametrize("hinted_blocks", [10, 4096])
def test_a_large_commit_into_free_pages_has_its_size_and_the_states_before_it(
    story, site, monkeypatch, hinted_blocks
):
    monkeypatch.setattr(writer, "MAX_HINT_BLOCKS", hinted_blocks)
    story.commit(20, "UPDATE t SET v = zeroblob(700000)")
    story.commit(30)
    story.commit(40, f"UPDATE t SET v = {LARGE}")
    ((_, size),), _ = recent_commits(database_in(site.process(), "db"), 1)
    assert 600_000 <= size < 620_000
    assert (story.before(30)[0], story.before(40)[0]) == (bytes(700000), 30)


def test_a_large_commit_counts_from_its_deciding_write_and_a_failed_one_never(story, site):
    process = site.process()
    story.set_clock(15)
    process.at(lambda request: request.state == State.OVERLAY, lose_request)
    with pytest.raises(sqlite3.OperationalError):
        process.connect().execute(f"UPDATE t SET v = {LARGE}")
    assert story.before(16) == (0, 10, None)

    def take_long(request):
        story.set_clock(30)
        return request.send()

    story.set_clock(20)
    process.at(lambda request: KEYS.block(130) in request.puts, take_long)
    process.connect().execute("UPDATE t SET v = zeroblob(600000)")
    assert story.before(30) == (0, 10, 30)
    assert story.before(31) == (bytes(600000), 30, None)


def test_an_import_and_a_drop_can_be_undone(story, site, tmp_path_factory):
    story.set_clock(20)
    imported(site.process(), make(tmp_path_factory.mktemp("in") / "a.db"))
    story.drop()
    assert story.before(20) == (0, 10, 20)
    assert story.before(NOW) == ("größe", 20, None, "dropped")
    story.commit(40, "CREATE TABLE t AS SELECT 'new' AS v")
    assert story.before(40) == ("größe", 20, 40, "dropped")
    assert story.before(41) == ("new", 40, None)
    story.drop()
    site.compact()
    assert story.refusal(40, 'no database "db"') == []


def test_only_the_times_next_to_a_commit_without_a_stamp_are_refused(story, site):
    story.commit(20)
    story.commit_without_stamp(30)
    story.commit(40)
    story.commit(50)
    story.commit(60)
    story.commit_without_stamp(70)
    assert (story.before(20), story.before(41)) == ((0, 10, 20), (40, 40, 50))
    for time_us in (21, 40):
        assert story.refusal(time_us, "no stamp") == [(11, 20), (41, 60)]
    assert story.refusal(61, "no stamp") == story.refusal(NOW, "no stamp") == [(41, 60)]
    site.compact()
    assert story.refusal(NOW, "(?s)no stamp.*a backup file") == []


def test_the_old_stamp_of_a_kv_import_hides_no_later_state(story, site):
    exported = sorted(site.items().items())
    story.commit(20)
    story.commit(30)
    for key, value in exported:
        site.kv.put(key, value)
    story.commit(50)
    assert story.before(30) == (20, 20, 30)
    assert story.refusal(35, "kv import") == [(11, 30), (51, NOW)]
    story.drop()
    site.compact()
    for key, value in exported:
        site.kv.put(key, value)
    assert story.before(35) == (0, 10, None)


def test_a_state_can_be_had_for_as_long_as_its_last_revision_is_in_the_history(story, site):
    story.commit(20)
    site.compact()
    story.commit(30)
    assert story.before(21) == (20, 20, 30)
    assert story.refusal(20, "before the oldest commit") == [(21, NOW)]


@pytest.mark.parametrize("nth", range(1, 9))
def test_a_compaction_before_any_request_leaves_the_result_exact(story, site, nth):
    story.commit(20)
    revision, process = site.kv.put("other", "").revision, site.process()
    story.commit(30)

    def compact(request):
        site.kv.compact(revision)
        return request.send()

    process.at(lambda request: True, compact, nth=nth)
    assert story.before(25, process) == (20, 20, 30)
    assert len(process.kinds()) >= nth


def test_writes_that_use_up_the_history_do_not_fail_an_export_that_has_begun(story, site):
    story.commit(20, "UPDATE t SET v = zeroblob(600000)")
    story.commit(30)
    process = site.process()

    def overwrite(request):
        site.limit(history_bytes=1 << 16)
        story.commit(40, f"UPDATE t SET v = {LARGE}")
        return request.send()

    process.at(lambda request: KEYS.block(1) in request.body, overwrite)
    assert story.before(30, process) == (bytes(600000), 20, 30)
    story.refusal(30, "before the oldest commit")


def test_a_file_that_appears_meanwhile_is_not_overwritten(story, site):
    process = site.process()

    def make_the_file(request):
        story.path.write_text("mine")
        return request.send()

    process.at(lambda request: True, make_the_file)
    with pytest.raises(Conflict, match="exists"):
        story.export(20, process)
    assert [path.read_text() for path in story.path.parent.iterdir()] == ["mine"]


def test_a_stamp_that_does_not_fit_into_the_store_leaves_no_staged_block(site):
    process, before = site.process(), site.items()

    def refuse(_request):
        raise Full("the store is full")

    process.at(lambda request: KEYS.stamp in request.puts, refuse)
    with pytest.raises(sqlite3.OperationalError, match="full"):
        process.connect().execute(f"UPDATE t SET v = {LARGE}")
    assert site.items() == before
