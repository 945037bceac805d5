"""Jobs are due by the cluster's time, and then go by priority and age."""

import datetime as dt
from zoneinfo import ZoneInfo

import pytest

import zraft
from tests.support.store_clients import EPOCH_MS, bench, done, inside, put_with_hold  # noqa: F401
from tests.unit.client.aio.test_queue_jobs import YEAR_MS, drain, fail, leftovers, queue, take  # noqa: F401
from zraft.client.recipes.periods import periods_of
from zraft.machine.holds import HELD
from zraft.machine.kv.commands import encode_time_query
from zraft.machine.kv.results import TimeResult
from zraft.testing.rng import RandomStream

# ruff: noqa: F811


def at(bench, seconds):
    return dt.datetime.fromtimestamp((EPOCH_MS + bench.now_ms) / 1000 + seconds, dt.UTC)


@pytest.mark.parametrize("skew_ms", [0, YEAR_MS, -YEAR_MS])
def test_a_job_comes_at_its_time_whatever_the_producers_clock_says(bench, queue, skew_ms):
    bench.skew_ms, began_ms = skew_ms, bench.now_ms
    times = [at(bench, 7), at(bench, 20).astimezone(ZoneInfo("Asia/Kolkata"))]
    done(queue.put("at", at=times[1]))
    done(queue.put("delay", delay=7))
    for due, after_ms in zip(times, (7_000, 20_000), strict=True):
        job = take(queue, timeout=None)
        assert (job.due, bench.now_ms - began_ms) == (due, after_ms)
    assert leftovers(bench) == []


def test_a_time_in_the_past_is_due_and_one_too_far_ahead_is_refused(bench, queue):
    done(queue.put("late", at=at(bench, -60)))
    done(queue.put("ancient", at=dt.datetime(1, 1, 2, tzinfo=dt.UTC)))
    done(queue.put("plain"))
    with pytest.raises(zraft.ControlError, match="31 years"):
        done(queue.put("never", at=dt.datetime.max.replace(tzinfo=dt.UTC)))
    dues = [take(queue).due for _ in range(3)]
    assert dues == [dt.datetime.fromtimestamp(0, dt.UTC), at(bench, -60), None]


def test_an_outage_delays_no_job_beyond_its_own_end(bench, queue):
    done(queue.put("retried"))
    fail(queue, backoff=30)
    done(queue.put("during", delay=60))
    done(queue.put("after", delay=700))
    bench.outage(600_000)
    assert drain(queue) == ["retried", "during"]
    bench.pass_time(99_999)
    assert drain(queue) == []
    bench.pass_time(1)
    assert (drain(queue), leftovers(bench)) == (["after"], [])


def test_a_leader_that_ends_a_hold_early_releases_no_job(bench, queue):
    done(queue.put("job", delay=60))
    bench.lost_ms -= 3_600_000
    bench.pass_time(0)
    assert done(bench.client().kv.leases()) == drain(queue) == []
    assert done(queue.counts()).delayed == 1
    began_ms = bench.now_ms
    assert (take(queue, timeout=None).value, bench.now_ms - began_ms) == ("job", 60_000)


def test_a_job_that_0_8_0_has_stored_is_due_by_its_hold_alone(bench, queue):
    for skew_ms, delay in ((-YEAR_MS, 20), (YEAR_MS, 10)):
        put_with_hold(bench, delay, delay, skew_ms=skew_ms)
    began_ms = bench.now_ms
    assert done(queue.counts()).delayed == 2
    for delay in (10, 20):
        assert (take(queue, timeout=None).value, bench.now_ms - began_ms) == (delay, 1000 * delay)


def test_a_timed_job_that_0_14_0_has_stored_is_due_although_its_hold_lasts(bench, queue):
    put_with_hold(bench, "job", 60, is_timed=True)
    assert drain(queue) == []
    bench.outage(60_000)
    assert drain(queue) == ["job"]
    assert done(bench.client().kv.scan("zraft/queue/mail/claim/")) == []


def test_bounds_that_stay_apart_make_a_job_late_but_not_early(bench, queue):
    bench.tell_time = lambda: TimeResult(*(EPOCH_MS + bench.now_ms + n for n in (-5_000, 0)), False)
    began_ms = bench.now_ms
    done(queue.put("job", delay=10))
    take(queue, timeout=None)
    assert 15_000 <= bench.now_ms - began_ms <= 19_000


def dispute(bench, ahead_ms, *, for_ms):
    """Let one voter's clock be wrong, while another voter does not answer for a while."""
    ends_ms = bench.now_ms + for_ms

    def tell_time():
        errors_ms = (0, ahead_ms if bench.now_ms < ends_ms else 0)
        return TimeResult(*sorted(EPOCH_MS + bench.now_ms + ms for ms in errors_ms), False)

    bench.tell_time = tell_time


def test_a_slow_voter_does_not_let_a_wrong_clock_decide_when_a_delay_starts(bench, queue):
    began_ms = bench.now_ms
    dispute(bench, YEAR_MS, for_ms=2_000)
    done(queue.put("job", delay=10))
    dispute(bench, YEAR_MS, for_ms=12_000)
    fail(queue, backoff=10, timeout=None)
    take(queue, timeout=60)
    assert 24_000 <= bench.now_ms - began_ms <= 25_000


def test_a_worker_looks_again_soon_while_the_clocks_disagree(bench, queue):
    began_ms = bench.now_ms
    done(queue.put("job", delay=10))
    dispute(bench, -YEAR_MS, for_ms=12_000)
    take(queue, timeout=None)
    assert 12_000 <= bench.now_ms - began_ms <= 14_000


def test_a_busy_producer_waits_only_once_for_clocks_that_go_on_disagreeing(bench, queue):
    began_ms = bench.now_ms
    dispute(bench, -YEAR_MS, for_ms=YEAR_MS)
    for number in range(20):
        done(queue.put(number, delay=10))
        bench.pass_time(500)
    assert bench.now_ms - began_ms <= 20 * 500 + 6_000


def test_a_producer_waits_again_in_a_later_dispute(bench, queue):
    dispute(bench, YEAR_MS, for_ms=10_000)
    done(queue.put("late", delay=10))
    bench.pass_time(60_000)
    dispute(bench, YEAR_MS, for_ms=2_000)
    done(queue.put("on time", delay=10))
    assert take(queue, timeout=13).value == "on time"


def test_a_put_that_cannot_wait_for_the_clocks_does_not_keep_the_next_from_it(bench, queue):
    dispute(bench, YEAR_MS, for_ms=2_000)
    done(queue.put("late", delay=10, timeout=0.8))
    done(queue.put("on time", delay=10))
    assert take(queue, timeout=13).value == "on time"


@pytest.mark.parametrize("error_ms", [3_600_000, YEAR_MS])
def test_a_wrong_clock_does_not_delay_a_job_that_has_met_a_deploy(bench, queue, error_ms):
    done(queue.put("job"))
    dispute(bench, error_ms, for_ms=4_000)
    with pytest.raises(zraft.Busy), inside(queue.consume()):
        raise zraft.Busy("nothing changed", why=HELD)
    assert take(queue, timeout=16).attempt == 1


def test_a_job_that_meets_a_deploy_in_the_moment_when_it_is_due_loses_no_attempt(bench, queue):
    done(queue.put("job"))
    fail(queue, backoff=10)
    with pytest.raises(zraft.Busy), inside(queue.consume()):
        raise zraft.Busy("nothing changed", why=HELD)
    assert done(queue.counts()).delayed == 1
    assert take(queue, timeout=16).attempt == 2


@pytest.mark.parametrize("unique", [None, "once"])
def test_a_clock_at_1970_does_not_make_a_time_too_far_ahead(bench, queue, unique):
    began_ms = bench.now_ms
    dispute(bench, -EPOCH_MS, for_ms=30_000)
    done(queue.put("job", at=at(bench, 60), id=unique))
    take(queue, timeout=None)
    assert bench.now_ms - began_ms == 60_000


def test_a_slow_voter_does_not_let_a_wrong_clock_decide_how_long_an_id_lasts(bench, queue):
    dispute(bench, -YEAR_MS, for_ms=2_000)
    done(queue.put("job", at=at(bench, 60), id="once", remember=10))
    bench.pass_time(70_000)
    assert done(queue.put("again", id="once")).added


def test_a_unique_job_may_have_the_longest_delay(queue):
    assert done(queue.put("job", delay=10**9, id="once")).added


@pytest.mark.parametrize("slow_ms", [200, 3_000])
def test_a_slow_reply_with_the_time_shortens_no_later_delay(bench, queue, slow_ms):
    tell_time = bench.tell_time

    def tell_slowly():
        found, bench.tell_time = tell_time(), tell_time
        bench.pass_time(slow_ms)
        return found

    bench.tell_time = tell_slowly
    done(queue.put("other", delay=1_000))
    due = at(bench, 4)
    done(queue.put("job", delay=4))
    assert take(queue, timeout=None).due == due


def test_a_slow_request_for_the_time_lengthens_no_later_delay(bench, queue):
    def stall(body, is_write):
        if body == encode_time_query():
            bench.before_request = lambda body, is_write: None
            bench.pass_time(3_000)

    bench.before_request = stall
    for number in range(2):
        done(queue.put(number, delay=4))
    assert [job.due for job in done(queue.jobs())] == 2 * [at(bench, 4)]


def test_an_unknown_time_stops_only_the_jobs_that_need_it(bench, queue):
    done(queue.put("delayed", delay=1))
    bench.pass_time(1_000)
    bench.tell_time = lambda: TimeResult(0, 0, False)
    done(queue.put("plain"))
    with pytest.raises(zraft.Unavailable, match="time is unknown"):
        done(queue.put("refused", delay=1))
    assert (drain(queue), done(queue.size())) == (["plain"], 1)


@pytest.mark.slow
def test_hundreds_of_due_jobs_go_by_priority_and_none_waits_for_a_younger_one(bench, queue):
    draws = RandomStream(1, "jobs")
    for number in range(300):
        priority, delay = draws.pick([*8 * [0], 1, -1]), draws.pick([0, draws.between(1, 100)])
        done(queue.put([-priority, number, delay], priority=priority, delay=delay))
    bench.outage(100_000)
    left = drain(queue)
    assert len(left) == 300
    while left:
        rank, number, delay = left.pop(0)
        # Only among due jobs of one priority does the time count instead of the age.
        rivals = [job for job in left if not (delay and job[2] and job[0] == rank)]
        assert all([rank, number] < job[:2] for job in rivals)


def test_a_retry_keeps_its_age(bench, queue):
    done(queue.put("first"))
    fail(queue, backoff=5)
    done(queue.put("second"))
    bench.pass_time(5_000)
    assert drain(queue) == ["first", "second"]


def test_jitter_spreads_jobs_that_fail_together_and_makes_none_early(bench, queue):
    for number in range(10):
        done(queue.put(number))
        fail(queue, backoff=100, jitter=0.5)
    times = {job.due for job in done(queue.jobs())}
    assert len(times) > 5
    assert at(bench, 100) <= min(times) <= max(times) <= at(bench, 150)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("expression", "zone", "start", "expected"),
    [
        # 2:30 does not exist on the 28th: the job comes when the gap ends.
        ("30 2 * * *", "Europe/Berlin", "2027-03-27T02:00", "27 01:30, 28 01:00, 29 00:30"),
        # 2:30 comes twice on the 31st: the job comes at the first.
        ("30 2 * * *", "Europe/Berlin", "2027-10-30T02:00", "30 00:30, 31 00:30, 01 01:30"),
        ("0 30 2 * * *", "Europe/Berlin", "2027-03-27T02:00", "27 01:30, 28 01:00, 29 00:30"),
        ("15 30 2 * * *", "Europe/Berlin", "2027-10-30T02:00", "30 00:30, 31 00:30, 01 01:30"),
        ("0,20,40 2 * * *", "Europe/Berlin", "2027-10-31T00:30", "31 00:20, 31 00:40, 01 01:00"),
        ("0,20,40 2 * * *", "Europe/Berlin", "2027-03-28T00:30", "27 01:40, 28 01:00, 29 00:00"),
        ("0 9 * * *", "America/New_York", "2027-03-13T15:00", "13 14:00, 14 13:00, 15 13:00"),
        (
            "30 * * * *",
            "Europe/Berlin",
            "2027-10-31T00:00",
            "30 23:30, 31 00:30, 31 01:30, 31 02:30",
        ),
        (
            "30 * * * *",
            "Europe/Berlin",
            "2027-03-28T00:00",
            "27 23:30, 28 00:30, 28 01:30, 28 02:30",
        ),
        ("0 0 * * *", "America/Santiago", "2027-09-04T12:00", "04 04:00, 05 04:00, 06 03:00"),
        ("@daily", "America/Santiago", "2027-09-04T12:00", "04 04:00, 05 04:00, 06 03:00"),
        ("@weekly", "Europe/Berlin", "2027-03-27T12:00", "20 23:00, 27 23:00, 03 22:00"),
    ],
)
def test_cron_periods_where_daylight_saving_time_begins_or_ends(expression, zone, start, expected):
    time_ms = round(1000 * dt.datetime.fromisoformat(f"{start}Z").timestamp())
    periods, begins = periods_of(expression, zone), []
    for _ in expected.split(", "):
        period = periods.at(time_ms)
        begins.append(f"{dt.datetime.fromtimestamp(period.begins_ms / 1000, dt.UTC):%d %H:%M}")
        # A process that starts at any moment of a period must see the same one.
        for moment_ms in (
            *range(period.begins_ms, period.ends_ms, 25 * 60_000),
            period.ends_ms - 1,
        ):
            assert periods_of(expression, zone).at(moment_ms) == period
        time_ms = period.ends_ms
    assert ", ".join(begins) == expected


@pytest.mark.parametrize(
    ("expression", "now_s", "expected_s"),
    [
        ("*/20 * * * * *", 3645, (3640, 3660, 3680)),
        ("* * * * * *", 3659, (3659, 3660, 3661)),
        ("0,59 5 * * * *", 3900, (3900, 3959, 7500)),
        ("30 5 * * * *", 3929, (330, 3930, 7530)),
    ],
)
def test_a_sixth_field_gives_the_seconds(expression, now_s, expected_s):
    assert periods_of(expression, None).at(1000 * now_s) == tuple(1000 * s for s in expected_s)
