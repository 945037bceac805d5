"""Schedules that are edited, restarted and restored, and what their records show."""

from copy import copy
from dataclasses import dataclass
from types import coroutine

import pytest

from tests.support.store_clients import EPOCH_MS, Asynchronous, bench, done  # noqa: F401
from tests.unit.client.aio.test_queue_jobs import drain
from zraft.client.aio.queueing.schedules import all_schedules
from zraft.errors import PermissionDenied
from zraft.testing.rng import RandomStream

# ruff: noqa: F811
KEY = "zraft/queue/mail/periodic/bill"
MINUTE_MS = 60_000
MINUTES = {
    ("5,25,45 * * * *", None): (5, 25, 45),
    ("6,26,46 * * * *", None): (6, 26, 46),
    ("5,25,45 * * * *", "Asia/Kolkata"): (15, 35, 55),
    ("5,9,25,30,45 * * * *", None): (5, 9, 25, 30, 45),
    (600, None): (0, 10, 20, 30, 40, 50),
}
"""Versions of a schedule, and the minutes of each hour in UTC at which their periods begin."""
FIRST, MOVED, IN_INDIA, MORE_OFTEN, SECONDS = MINUTES


@coroutine
def suspend(_seconds):
    yield


def start(bench, version):
    """Start a process with a schedule. It sleeps until `advance` wakes it."""
    client, background = bench.client(), Asynchronous(bench)
    client.queue("mail").every(version[0], "job", tz=version[1], name="bill")
    background.sleep = suspend
    process = client.background[0](background)
    process.send(None)
    return process


def advance(bench, minute, *processes):
    bench.pass_time(minute * MINUTE_MS + 1_000 - bench.now_ms)
    for process in processes:
        process.send(None)


def minute_of(time):
    return time and (1000 * time.timestamp() - EPOCH_MS) / MINUTE_MS


def jobs(bench):
    return sorted(minute_of(job.due) for job in done(bench.client().queue("mail").jobs(limit=None)))


def shown(bench):
    return [
        (one.name, one.every, *map(minute_of, (one.last_period, one.next_period)), one.is_overdue)
        for one in done(all_schedules(Asynchronous(bench)))
    ]


@pytest.mark.parametrize("edited", [MOVED, IN_INDIA, MORE_OFTEN])
def test_an_edit_starts_no_time_of_the_past_but_later_outages_are_made_up_for(bench, edited):
    advance(bench, 5, start(bench, FIRST))
    advance(bench, 16)
    for _ in range(2):
        start(bench, edited)
    assert jobs(bench) == [5]
    missed = min(minute for minute in MINUTES[edited] if minute > 16)
    advance(bench, missed + 1)
    start(bench, edited)
    assert jobs(bench) == [5, missed]


@pytest.mark.parametrize(
    ("edited", "back", "expected"),
    [(MORE_OFTEN, 27, [25]), (MORE_OFTEN, 31, [30]), (MOVED, 27, [])],
)
def test_an_edit_keeps_a_missed_time_that_both_versions_have(bench, edited, back, expected):
    advance(bench, 5, start(bench, FIRST))
    advance(bench, back)
    for _ in range(2):
        start(bench, edited)
    assert jobs(bench) == [5, *expected]


@pytest.mark.parametrize(("version", "expected"), [(FIRST, [25]), (MOVED, []), (IN_INDIA, [])])
def test_a_record_of_an_earlier_release_is_unchanged_if_its_time_fits(bench, version, expected):
    done(bench.client().kv.put(KEY, b"%016d" % (EPOCH_MS + 5 * MINUTE_MS)))
    assert shown(bench) == [("bill", None, 5, None, False)]
    advance(bench, 27)
    start(bench, version)
    assert jobs(bench) == expected


def test_the_process_that_outlasts_a_rolling_deploy_takes_the_record_back(bench, caplog):
    start(bench, FIRST)
    new = start(bench, MOVED)
    advance(bench, 1, new)
    assert not caplog.records
    for minute in (2, 3):
        start(bench, FIRST)
        advance(bench, minute, new)
    assert caplog.text.count("another schedule (every 5,25,45 * * * * UTC)") == 1
    advance(bench, 7)
    start(bench, MOVED)
    assert jobs(bench) == [6]


def test_two_expressions_under_one_name_both_run_and_share_their_common_times(bench):
    processes = [start(bench, version) for version in (FIRST, MOVED, MORE_OFTEN)]
    for minute in range(31):
        advance(bench, minute, *processes)
    assert jobs(bench) == [5, 6, 9, 25, 26, 30]


def test_a_client_warns_of_two_values_under_one_name(bench, caplog):
    client = bench.client()
    client.queue("mail").every(60, "replaced", name="daily").stop()
    for _ in range(2):
        client.queue("mail").every(60, "bill", name="daily")
    assert not caplog.records
    client.queue("mail").every(60, "clean up", name="daily")
    assert '"daily" of the queue "mail" shares its name' in caplog.text


def test_an_edited_period_of_seconds_is_not_shown_as_overdue(bench):
    advance(bench, 1)
    start(bench, (120, None))
    advance(bench, 3, start(bench, SECONDS))
    assert (shown(bench), jobs(bench)) == ([("bill", "600 s", 0, 10, False)], [0])


def test_the_warning_of_a_refused_schedule_says_why(bench, caplog):
    def refuse(*_):
        raise PermissionDenied("the read was not answered", why="the user lacks a right")

    bench.before_request = refuse
    start(bench, FIRST)
    assert "lacks a right" in caplog.text


def test_a_period_that_comes_again_has_the_same_job_id(bench):
    client = bench.client()
    queue = client.queue("mail")
    start(bench, SECONDS)
    (first,) = done(queue.jobs())
    done(client.kv.delete(KEY))
    start(bench, SECONDS)
    assert done(queue.jobs()) == [first]  # also in its attempts
    done(queue.purge())
    done(client.kv.delete(KEY))  # now the store is as in a backup from before that period
    process = start(bench, SECONDS)
    assert done(queue.jobs()) == [first]
    advance(bench, 10, process)
    assert len({job.id for job in done(queue.jobs())}) == 2


@pytest.mark.parametrize("periods", [1, 50])  # with 50, workers need their index of due jobs
def test_periodic_jobs_wait_behind_older_ones(bench, periods):
    queue = bench.client().queue("mail")
    done(queue.put("older"))
    process = start(bench, SECONDS)
    for period in range(1, periods):
        advance(bench, 10 * period, process)
    done(queue.put("younger"))
    expected = ["older", *["job"] * periods, "younger"]
    assert [job.value for job in done(queue.jobs())] == expected
    assert drain(queue) == expected


def test_a_record_from_the_future_is_left_to_expire(bench):
    done(bench.client().kv.put(KEY, b"%016d" % (2 * EPOCH_MS), ttl=120))
    advance(bench, 5, start(bench, FIRST))
    assert jobs(bench) == [5]


def test_a_schedule_is_shown_from_its_start_until_its_record_expires(bench):
    for number, value in enumerate((b"delayed", 16 * b"9", b"")):
        done(bench.client().kv.put(f"{KEY}{number}", value))
    process, named = start(bench, FIRST), ("bill", "5,25,45 * * * * UTC")
    assert shown(bench) == [(*named, None, 5, False)]
    advance(bench, 5, process)
    advance(bench, 25)
    assert shown(bench) == [(*named, 5, 25, False)]
    advance(bench, 26)
    assert shown(bench) == [(*named, 5, 25, True)]
    advance(bench, 46)
    assert shown(bench) == []
    start(bench, SECONDS)
    assert shown(bench) == [("bill", "600 s", 40, 50, False)]


@dataclass
class Model:
    """Which periods are due, in minutes. A backup has all of this."""

    jobs: tuple = ()
    version: tuple | None = None
    past: int = -60  # no period up to this one is due
    upcoming: int = 0  # the next time of `version`
    minutes_left: int = 0  # until the cluster forgets the schedule

    def pass_minute(self):
        self.minutes_left -= 1
        if self.minutes_left == 0:
            self.version, self.past = None, -60

    def run(self, version, now, *, is_start):
        times = [at for at in range(now - 60, now + 60) if at % 60 in MINUTES[version]]
        begin = max(at for at in times if at <= now)
        is_owed = version in (SECONDS, self.version) if is_start else begin == now
        if is_start and self.version and self.upcoming <= now:
            is_owed |= self.upcoming % 60 in MINUTES[version]
        self.upcoming = times[times.index(begin) + 1]
        if is_owed and begin > self.past:
            self.jobs += (begin,)
        elif version in (SECONDS, self.version):
            self.version = self.version and version
            return
        self.version, self.past = version, max(self.past, begin)
        self.minutes_left = times[times.index(begin) + 2] - begin


@pytest.mark.ci_cases(4)
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_random_edits_restarts_and_restores_put_the_periods_of_a_model(bench, seed):
    draws, model, version, running = RandomStream(seed, "schedules"), Model(), FIRST, []
    backup, seen = None, set()
    for now in range(1, 900):
        advance(bench, now)
        model.pass_minute()
        for own, process in draws.shuffled(running):
            process.send(None)
            model.run(own, now, is_start=False)
        if draws.chance(0.7):
            continue
        step = draws.pick(["edit", "start", "start", "stop", "stop", "stop", "save", "restore"])
        before = model.jobs
        if step in ("edit", "start"):
            version = draws.pick([*MINUTES]) if step == "edit" else version
            running = [*running[-2:], (version, start(bench, version))]
            model.run(version, now, is_start=True)
        elif step == "stop":
            running = running[1:]
        elif step == "save":
            backup = [*bench.store.snapshot()], bench.now_ms - bench.lost_ms, copy(model)
        elif backup is not None:
            chunks, log_time_ms, saved = backup
            bench.store.restore(chunks)
            bench.lost_ms, model, running = bench.now_ms - log_time_ms, copy(saved), []
        assert jobs(bench) == sorted(model.jobs), f"after a {step} at minute {now}"
        if model.jobs != before and version != SECONDS:
            seen.add(step)
    assert {"start", "restore"} <= seen, "a time was made up for, and a job was rolled back"
