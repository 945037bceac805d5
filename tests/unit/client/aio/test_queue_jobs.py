"""Delayed, retried, dead, unique, periodic and typed jobs, with both clients."""

import datetime as dt
import logging
from contextlib import suppress
from dataclasses import dataclass
from decimal import Decimal
from itertools import pairwise
from uuid import UUID

import pytest

import zraft
from tests.support.store_clients import EPOCH_MS, Asynchronous, bench, done, inside, put_with_hold  # noqa: F401
from zraft.machine.kv.commands import TXN

# ruff: noqa: F811
YEAR_MS = 365 * 86_400_000


@pytest.fixture
def queue(bench):
    return bench.client().queue("mail")


def take(queue, **options):
    with inside(queue.consume(**{"timeout": 0, **options})) as job:
        return job


def fail(queue, error=ConnectionError, **options):
    with pytest.raises(error), inside(queue.consume(**options)) as job:
        raise error
    return job


def drain(queue):
    values = []
    with suppress(zraft.TimedOut):
        while True:
            values.append(take(queue).value)
    return values


def is_txn(body):
    return body[1] == TXN


def leftovers(bench):
    client = bench.client()
    return [item.key for item in done(client.kv.scan())] + done(client.kv.leases())


# Delays


@pytest.mark.parametrize("skew_ms", [0, YEAR_MS, -YEAR_MS])
def test_a_delayed_job_comes_at_its_time_whatever_the_workers_clock_says(bench, queue, skew_ms):
    began_ms = bench.now_ms
    job_id = done(queue.put("later", delay=100))
    assert done(queue.size()) == 1
    bench.skew_ms = skew_ms
    job = take(queue, timeout=None, visibility=30)
    assert (job.id, job.attempt, bench.now_ms - began_ms) == (job_id, 1, 100_000)
    assert drain(queue) == leftovers(bench) == []


@pytest.mark.parametrize("delay", [0, -5])
def test_a_time_that_has_passed_is_no_delay(queue, delay):
    done(queue.put("now", delay=delay))
    assert drain(queue) == ["now"]


def test_due_jobs_keep_their_priority_and_are_not_starved(bench, queue):
    done(queue.put("old"))
    done(queue.put("second", delay=2))
    done(queue.put("first", delay=1))
    done(queue.put("urgent", delay=3, priority=1))
    done(queue.put("idle", delay=1, priority=-1))
    done(queue.put("new"))
    bench.pass_time(3_000)
    assert drain(queue) == ["urgent", "old", "first", "second", "new", "idle"]


def test_stored_holds_of_a_producer_with_a_wrong_clock_hide_no_other_job(bench, queue):
    for _ in range(100):
        put_with_hold(bench, "tomorrow", 86_400, skew_ms=-YEAR_MS)
    done(queue.put("soon", delay=1))
    bench.pass_time(1_000)
    assert drain(queue) == ["soon"]


def test_a_delay_that_ends_before_the_put_arrives_is_no_error(bench, queue):
    bench.before_request = lambda body, _: is_txn(body) and bench.pass_time(50)
    job_id = done(queue.put("soon", delay=0.01, id="once"))
    assert done(queue.put("again", id="once")) == job_id
    assert drain(queue) == ["soon"]


def test_a_put_with_an_unknown_outcome_keeps_its_delay(bench, queue):
    def lose_the_reply(body, _):
        if is_txn(body):
            bench.apply(body)
            raise zraft.OutcomeUnknown("no reply")

    bench.before_request = lose_the_reply
    with pytest.raises(zraft.OutcomeUnknown):
        done(queue.put("later", delay=60, id="once"))
    done(queue.put("later", delay=60, id="once"))
    bench.before_request = lambda *_: None
    assert (drain(queue), done(queue.size())) == ([], 1)


# Failures


def test_by_default_a_job_pauses_from_its_third_failure_on(bench, queue):
    done(queue.put("bad"))
    times_ms = []
    for _ in range(13):
        fail(queue)
        times_ms.append(bench.now_ms)
    pauses_ms = [later - earlier for earlier, later in pairwise(times_ms)]
    assert pauses_ms == [0, 0, 100, 200, 400, 800, 1600, 3200, 6400, 10_000, 10_000, 10_000]


@pytest.mark.parametrize("timeout", [0, 0.05, 1, 6])
def test_the_pause_ends_with_the_callers_timeout(bench, queue, timeout):
    done(queue.put("bad"))
    for _ in range(12):
        fail(queue, timeout=0)
    began_ms = bench.now_ms
    assert take(queue, timeout=timeout).attempt == 13
    assert bench.now_ms - began_ms == 1000 * timeout


def test_a_new_job_does_not_wait_for_a_pause(bench, queue):
    done(queue.put("bad"))
    for _ in range(12):
        fail(queue, timeout=0)
    put_ms = bench.now_ms + 700
    bench.alarms.append((put_ms, lambda: done(bench.client().queue("mail").put("good"))))
    assert (take(queue, timeout=None).value, bench.now_ms) == ("good", put_ms)


@pytest.mark.slow
def test_jobs_pause_side_by_side_and_not_one_after_the_other(bench, queue):
    for number in range(30):
        done(queue.put(number))
    for _ in range(12 * 30):
        fail(queue, timeout=0)
    began_ms = bench.now_ms
    assert sorted(take(queue, timeout=None).value for _ in range(30)) == [*range(30)]
    assert bench.now_ms - began_ms <= 10_000


@pytest.mark.slow
@pytest.mark.parametrize(
    ("backoff", "expected"),
    [(1000, [1000, 2000, 3600, 3600]), (7200, 4 * [7200]), ([5, 0, 30], [5, 0, 30, 30])],
)
def test_a_job_backs_off_and_keeps_its_id_and_attempts(bench, queue, backoff, expected):
    job_id = done(queue.put("bad", delay=1))
    job = fail(queue, backoff=backoff, visibility=10**6)
    for attempt, seconds in enumerate(expected, 2):
        failed_ms = bench.now_ms
        job = fail(bench.client().queue("mail"), backoff=backoff, visibility=10**6)
        assert (job.id, job.attempt, job.value) == (job_id, attempt, "bad")
        assert bench.now_ms - failed_ms == 1000 * seconds
    assert done(queue.size()) == 1


def test_a_shutdown_is_no_reason_to_back_off(queue):
    done(queue.put("job"))
    fail(queue, KeyboardInterrupt, backoff=60, max_attempts=5)
    assert drain(queue) == ["job"]


@pytest.mark.parametrize("options", [{}, {"backoff": 1}, {"dead": "morgue"}])
def test_the_last_failure_moves_a_job_to_the_dead_ones(bench, queue, options, caplog):
    job_id = done(queue.put("bad"))
    assert [fail(queue, max_attempts=4, **options).attempt for _ in range(4)] == [1, 2, 3, 4]
    assert done(queue.size()) == 0
    assert f"job {job_id}" in caplog.text
    job = take(bench.client().queue(options.get("dead", "mail.dead")))
    assert (job.id, job.value, job.attempt) == (job_id, "bad", 1)
    assert leftovers(bench) == []


@pytest.mark.parametrize("delay", [0, 1])
def test_a_dead_job_goes_back_with_its_id_and_priority(bench, queue, delay):
    job_id = done(queue.put("bad", priority=1, delay=delay))
    for _ in range(2):
        assert [fail(queue, max_attempts=2, backoff=1).attempt for _ in range(2)] == [1, 2]
        with inside(bench.client().queue("mail.dead").consume()) as job:
            job.move_to("mail")
            assert done(queue.size()) == 0
    done(queue.put("other"))
    job = take(queue)
    assert (job.id, job.value, job.attempt) == (job_id, "bad", 1)
    assert drain(queue) == ["other"]
    assert leftovers(bench) == []


def test_a_job_moves_only_with_its_acknowledgement(bench, queue):
    done(queue.put("job"))
    with suppress(ConnectionError), inside(queue.consume()) as job:
        job.move_to("other")
        raise ConnectionError
    with suppress(zraft.LockLost), inside(queue.consume()) as job:
        job.move_to("other")
        bench.pass_time(30_000)
    with inside(queue.consume()) as job:
        job.move_to("other")
        job.move_to("mail.dead")
        with pytest.raises(zraft.ControlError, match="already"):
            job.move_to("mail")
    with pytest.raises(zraft.LockLost):
        job.move_to("other")
    assert drain(bench.client().queue("mail.dead")) == ["job"]
    assert leftovers(bench) == []


@pytest.mark.slow
def test_many_jobs_without_attempts_do_not_prolong_the_timeout(bench, queue):
    for number in range(30):
        done(queue.put(number))
    for _ in range(3 * 30):
        fail(queue, timeout=0)
    began_ms = bench.now_ms
    bench.before_request = lambda *_: bench.pass_time(20)
    with pytest.raises(zraft.TimedOut, match="could be claimed"):
        take(queue, timeout=2, max_attempts=1)
    assert bench.now_ms - began_ms < 3_000


def test_a_job_that_kills_its_workers_dies_too(bench, queue):
    done(queue.put("poison"))
    done(queue.put("good", delay=100))
    for _ in range(2):
        with pytest.raises(zraft.LockLost), inside(queue.consume(max_attempts=2)):
            bench.pass_time(30_000)
    assert take(queue, timeout=None, max_attempts=2).value == "good"
    assert drain(bench.client().queue("mail.dead")) == ["poison"]


@pytest.mark.parametrize("options", [{"backoff": 60}, {"max_attempts": 1}])
def test_a_replaced_worker_cannot_move_the_job(bench, queue, options):
    done(queue.put("job"))
    with suppress(ConnectionError), inside(queue.consume(**options)):
        bench.pass_time(30_000)
        assert drain(queue) == ["job"]
        raise ConnectionError
    assert leftovers(bench) == []


def test_an_outage_during_the_move_does_not_hide_the_error_of_the_work(bench, queue, caplog):
    def refuse(body, _):
        if is_txn(body):
            raise zraft.Unavailable("no leader")

    done(queue.put("job"))
    with suppress(ConnectionError), inside(queue.consume(max_attempts=1)):
        bench.before_request = refuse
        raise ConnectionError
    bench.before_request = lambda *_: None
    assert "no leader" in caplog.text
    with pytest.raises(zraft.TimedOut):
        take(queue, max_attempts=1)
    assert drain(bench.client().queue("mail.dead")) == ["job"]


# Unique jobs


def test_an_id_is_remembered_beyond_the_job_and_then_forgotten(bench, queue):
    first = done(queue.put(1, id="a/b", delay=10, remember=60))
    entries = bench.entries
    assert done(queue.put(2, id="a/b")) == first
    assert bench.entries == entries
    bench.pass_time(69_999)
    assert drain(queue) == [1]
    assert done(queue.put(3, id="a/b")) == first
    assert done(queue.put(4, id="a")) != first
    bench.pass_time(1)
    assert done(queue.put(5, id="a/b")) != first
    assert drain(queue) == [4, 5]


def test_of_two_producers_that_race_one_wins_and_the_other_leaves_nothing(bench, queue):
    winner = []

    def overtake(body, _):
        if is_txn(body):
            bench.before_request = lambda *_: None
            winner.append(done(queue.put("first", id="once", remember=1)))

    bench.before_request = overtake
    assert [done(queue.put("second", id="once", delay=60))] == winner
    bench.pass_time(1_000)
    assert drain(queue) == ["first"]
    assert leftovers(bench) == []


# Periodic jobs


def run_schedule(bench, seconds, value="tick", period=60, **options):
    """Start a process that runs a schedule, and end it after some time."""
    client, background = bench.client(), Asynchronous(bench)
    schedule = client.queue("mail").every(period, value, **options)
    end_ms = bench.now_ms + 1000 * seconds

    async def sleep(seconds):
        bench.pass_time(min(round(1000 * seconds), end_ms - bench.now_ms))
        background._closed = bench.now_ms >= end_ms

    background.sleep = sleep
    done(client.background[0](background))
    return schedule


def periods_of(queue):
    """Take all jobs; return the minutes at which their periods began."""
    times = [take(queue).due for _ in range(done(queue.size()))]
    return [(1000 * due.timestamp() - EPOCH_MS) / 60_000 for due in times]


def test_a_period_gets_one_job_however_often_its_process_restarts(bench, queue):
    for _ in range(25):
        run_schedule(bench, 7)
    assert periods_of(queue) == [0, 1, 2]


def test_periods_without_a_process_are_skipped(bench, queue):
    run_schedule(bench, 1)
    bench.pass_time(600_000)
    run_schedule(bench, 70)
    assert periods_of(queue) == [0, 10, 11]


def test_the_clocks_of_its_processes_mean_nothing_to_a_schedule(bench, queue):
    for _ in range(17):
        for bench.skew_ms in (YEAR_MS, -YEAR_MS):
            run_schedule(bench, 5)
    assert periods_of(queue) == [0, 1, 2]


def test_two_processes_that_race_for_a_period_put_one_job(bench, queue):
    def overtake(body, _):
        if is_txn(body):
            bench.before_request = lambda *_: None
            run_schedule(bench, 0)

    bench.before_request = overtake
    run_schedule(bench, 1)
    assert periods_of(queue) == [0]


def test_a_schedule_outlasts_lost_replies_and_reports_them_once(bench, queue, caplog):
    def fail_for_a_while(body, _):
        if is_txn(body):
            bench.apply(body)
            raise zraft.OutcomeUnknown("no reply")
        if done_ms > bench.now_ms > 1_000:
            raise zraft.OutcomeUnknown("no reply")

    done_ms = bench.now_ms + 5_000
    bench.before_request = fail_for_a_while
    with caplog.at_level(logging.WARNING):
        assert run_schedule(bench, 10).error is None
    bench.before_request = lambda *_: None
    assert (len(caplog.records), periods_of(queue)) == (1, [0])


def test_a_schedule_is_known_by_its_name_or_else_by_period_and_value(bench, queue):
    run_schedule(bench, 1, {"a": 1, "b": 2})
    run_schedule(bench, 1, {"b": 2, "a": 1})
    run_schedule(bench, 1, {1: 2})
    run_schedule(bench, 1, "old", name="report")
    run_schedule(bench, 1, "new", name="report", period=3600)
    assert drain(queue) == [{"a": 1, "b": 2}, {1: 2}, "old"]


def test_a_named_schedule_whose_period_grows_adds_no_job_for_a_time_that_has_one(bench, queue):
    run_schedule(bench, 70, name="report")
    for _ in range(5):
        run_schedule(bench, 600, name="report", period=3600)
    assert sorted(periods_of(queue)) == [0, 1]


def test_a_purge_repeats_no_period(bench, queue):
    run_schedule(bench, 1)
    assert done(queue.purge()) == 1
    run_schedule(bench, 70)
    assert periods_of(queue) == [1]


def test_a_periodic_job_tells_its_period_also_when_it_is_retried(bench, queue):
    run_schedule(bench, 1)
    first = fail(queue, backoff=100)
    assert (
        take(queue, timeout=None).due
        == first.due
        == dt.datetime.fromtimestamp(EPOCH_MS / 1000, dt.UTC)
    )


def test_a_cron_schedule_waits_for_its_time_and_makes_up_for_a_restart_across_it(bench, queue):
    run_schedule(bench, 290, period="5,10,20 * * * *")
    assert periods_of(queue) == []
    run_schedule(bench, 20, period="5,10,20 * * * *")
    bench.pass_time(400_000)
    for _ in range(2):
        run_schedule(bench, 1, period="5,10,20  * * * *", tz="UTC")
    assert periods_of(queue) == [5, 10]


def test_the_key_of_a_schedule_is_that_of_earlier_releases(bench):
    run_schedule(bench, 1)
    keys = [item.key for item in done(bench.client().kv.scan("zraft/queue/mail/periodic/"))]
    assert keys == [b"zraft/queue/mail/periodic/60000-6a207fe79d6e28b1"]


# Types and options


@dataclass
class Bill:
    key: UUID
    price: Decimal
    day: dt.date
    at: dt.datetime
    grace: dt.timedelta
    lines: tuple[int, ...]


def test_a_typed_queue_gives_values_back_as_they_were_and_a_plain_one_as_text(bench, queue):
    moment = dt.datetime.fromisoformat("2030-01-02T03:00")
    bill = Bill(UUID(int=7), Decimal("9.90"), moment.date(), moment, dt.timedelta(1), (1,))
    typed = bench.client().queue("mail", type=Bill)
    with pytest.raises(TypeError, match="would arrive as the text"):
        done(queue.put(bill))
    for _ in range(2):
        done(typed.put(bill))
    assert take(typed).value == bill
    assert take(queue).value["price"] == "9.90"


def test_a_value_of_another_type_is_refused_or_fails_inside_the_block(bench, queue):
    typed = bench.client().queue("mail", type=list[int])
    with pytest.raises(TypeError, match=r"queue's type: Expected `int`, got `str` - at `\$\[0\]`"):
        done(typed.put(["1"]))
    done(queue.put(["1"]))
    with pytest.raises(zraft.DecodeError), inside(typed.consume(max_attempts=1)) as job:
        _ = job.value
    assert drain(bench.client().queue("mail.dead")) == [["1"]]


@pytest.mark.parametrize(
    ("call", "error", "text"),
    [
        (lambda q: q.put(1, delay=dt.timedelta(1)), TypeError, "total_seconds"),
        (lambda q: q.put(1, delay=float("nan")), zraft.ControlError, "delay cannot be nan"),
        (lambda q: q.put(1, delay=float("inf")), zraft.ControlError, "delay cannot be inf"),
        (lambda q: q.put(1, id=7), TypeError, "is a str"),
        (lambda q: q.put(1, id=""), zraft.ControlError, "empty"),
        (lambda q: q.put(1, id="x" * 9000), zraft.TooLargeError, "key"),
        (lambda q: q.put(1, id="x", remember=0), zraft.ControlError, "remember cannot be 0"),
        (lambda q: q.put(1, remember=60), zraft.ControlError, "without an id"),
        (lambda q: q.put(1, at=5), TypeError, "at is a datetime"),
        (
            lambda q: q.put(1, at=dt.datetime.fromisoformat("2030-01-01")),
            zraft.ControlError,
            "zone",
        ),
        (
            lambda q: q.put(1, at=dt.datetime.fromtimestamp(0, dt.UTC), delay=1),
            zraft.ControlError,
            "both",
        ),
        (lambda q: q.every("daily", 1), zraft.ControlError, "no cron expression"),
        (lambda q: q.every("0 0 30 2 *", 1), zraft.ControlError, "no cron expression"),
        (lambda q: q.every("0 0 * * *", 1, tz="Mars/Olympus"), zraft.ControlError, "no time zone"),
        (lambda q: q.every("0 0 * * *", 1, tz="../etc"), zraft.ControlError, "no time zone"),
        (lambda q: q.every("0 0 * * *", 1, tz=2), TypeError, "tz is the name"),
        (lambda q: q.every(60, 1, tz="UTC"), zraft.ControlError, "needs a cron"),
        (lambda q: q.jobs("failed"), zraft.ControlError, "no state"),
        (lambda q: q.cancel(7), TypeError, "is a str"),
        (lambda q: take(q, jitter=0.5), zraft.ControlError, "needs a backoff"),
        (lambda q: take(q, backoff=1, jitter=2), zraft.ControlError, "from 0 to 1"),
        (lambda q: q.every(0, 1), zraft.ControlError, "period cannot be 0"),
        (lambda q: q.every(1, object()), TypeError, "unsupported"),
        (lambda q: take(q, backoff=[]), zraft.ControlError, "needs a delay"),
        (lambda q: take(q, backoff="10"), TypeError, "backoff is a number"),
        (lambda q: take(q, max_attempts=0), zraft.ControlError, "at least 1"),
        (lambda q: take(q, dead="morgue"), zraft.ControlError, "needs max_attempts"),
        (lambda q: take(q, max_attempts=1, dead="mail"), zraft.ControlError, "another queue"),
        (lambda q: q._client.queue("q", type=dict | Bill), TypeError, "cannot have the type"),
    ],
)
def test_a_wrong_option_is_refused_before_any_request(bench, queue, call, error, text):
    with pytest.raises(error, match=text):
        done(call(queue))
    assert bench.requests == 0
