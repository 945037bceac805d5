"""Seeing, cancelling, retrying and purging jobs; jobs in an outage or a deploy."""

import json
import traceback
from contextlib import suppress
from dataclasses import astuple

import msgpack
import msgspec
import pytest

import zraft
from tests.support.store_clients import Asynchronous, bench, done, inside  # noqa: F401
from tests.unit.client.aio.test_queue_jobs import drain, fail, is_txn, leftovers, queue, take  # noqa: F401
from zraft.client.engine.reasons import Refusal
from zraft.client.recipes.job_errors import MAX_ERROR_CHARS, MAX_TRACEBACK_CHARS
from zraft.client.recipes.wait_queue import this_process
from zraft.machine.holds import HELD
from zraft.protocol.wire import MAX_LARGE_REQUEST_BYTES

# ruff: noqa: F811


def counts(queue):
    return astuple(done(queue.counts()))[1:]


def one_in_each_state(queue):
    """Return the ids of a dead job, one that backs off, a delayed one and a waiting one."""
    ids = []
    for value, options in (("dead", {"max_attempts": 1}), ("backs off", {"backoff": 60})):
        ids.append(done(queue.put(value)))
        fail(queue, **options)
    return [*ids, done(queue.put("later", delay=30)), done(queue.put("waits", priority=-1))]


def test_jobs_are_listed_with_what_an_operator_needs(bench, queue):
    dead, backs_off, later, waits = one_in_each_state(queue)
    runs = done(queue.put("runs"))
    with inside(queue.consume()):
        entries = bench.entries
        assert counts(queue) == (1, 2, 1, 1)
        jobs = done(queue.jobs())
        assert [done(queue.job(job.id)) for job in jobs] == jobs
        assert bench.entries == entries
    assert [(j.id, j.state, j.value, j.priority, j.attempts, j.worker, j.error) for j in jobs] == [
        (runs, "running", "runs", 0, 1, this_process(), None),
        (waits, "waiting", "waits", -1, 0, None, None),
        (later, "delayed", "later", 0, 0, None, None),
        (backs_off, "delayed", "backs off", 0, 1, None, "ConnectionError"),
        (dead, "dead", "dead", 0, 1, None, "ConnectionError"),
    ]
    assert (jobs[3].due - jobs[2].due).total_seconds() == 30
    assert "in fail\n" in jobs[-1].traceback
    assert done(queue.job(runs)) is done(queue.job("x" * 9000)) is None
    assert [job.id for job in done(queue.jobs("delayed", limit=1))] == [later]
    bench.outage(60_000)
    assert counts(queue) == (3, 0, 0, 1)


def test_queues_are_listed_by_name_with_their_dead_jobs(bench):
    client = bench.client()
    for name in ("mail", "mail.dead", "mail/eu", "100%", "sms.dead", "done", "\udcff"):
        done(client.queue(name).put(1, id="once"))
    take(client.queue("done"))
    done(client.kv.put("zraft/queue/mai", "no queue's key"))
    found = [(one.name, one.waiting, one.dead) for one in done(client.queues())]
    assert found == [
        ("100%", 1, 0),
        ("mail", 1, 1),
        ("mail/eu", 1, 0),
        ("sms", 0, 1),
        ("\udcff", 1, 0),
    ]
    assert [one.name for one in done(client.queues("mail/"))] == ["mail/eu"]


@pytest.mark.parametrize("which", range(4))
def test_a_cancelled_job_leaves_nothing(bench, queue, which):
    ids = one_in_each_state(queue)
    cancelled = ids.pop(which)
    assert [done(queue.cancel(cancelled)) for _ in range(2)] == [True, False]
    assert {job.id for job in done(queue.jobs())} == {*ids}
    assert all(done(queue.cancel(job_id)) for job_id in ids)
    assert leftovers(bench) == []


@pytest.mark.parametrize("remove", [lambda q, job: q.cancel(job.id), lambda q, _: q.purge()])
@pytest.mark.parametrize("options", [None, {}, {"backoff": 1}, {"max_attempts": 1}])
def test_a_worker_cannot_bring_back_a_job_that_was_removed(bench, queue, remove, options):
    done(queue.put("job"))
    error = zraft.LockLost if options is None else ConnectionError
    with pytest.raises(error), inside(queue.consume(**options or {})) as job:  # noqa: PT012
        job.on_ack.put("sent", "yes")
        assert done(remove(queue, job))
        if options is not None:
            raise ConnectionError
    assert leftovers(bench) == []


@pytest.mark.parametrize("is_dead", [False, True])
@pytest.mark.parametrize("by_name", [False, True])
@pytest.mark.parametrize("forget", [False, True])
def test_a_cancelled_id_can_be_put_again(queue, is_dead, by_name, forget):
    job_id = done(queue.put("monday", id="visit"))
    if is_dead:
        fail(queue, max_attempts=1)
    done(queue.put("another", id="another"))
    options = {} if forget else {"forget": False}
    assert done(queue.cancel("visit" if by_name else job_id, **options))
    assert not done(queue.put("another", id="another")).added
    assert done(queue.put("friday", id="visit")).added is forget
    assert not done(queue.cancel(job_id))
    assert drain(queue) == ["another", "friday"][: 1 + forget]


def test_a_cancel_keeps_an_id_that_names_a_done_job_or_a_newer_one(bench, queue):
    done(queue.put("done", id="done"))
    take(queue)
    assert not done(queue.cancel("done"))
    assert not done(queue.put("done", id="done")).added
    old = done(queue.put("old", id="visit", remember=1))
    bench.pass_time(2_000)
    done(queue.put("new", id="visit"))
    assert done(queue.cancel(old))
    assert not done(queue.put("newer", id="visit")).added


def test_a_list_of_jobs_is_whole(queue):
    for number in range(101):
        done(queue.put(number))
    assert [job.value for job in done(queue.jobs())] == [*range(101)]


@pytest.mark.parametrize("compacts", [False, True])
@pytest.mark.parametrize("moves_at", range(1, 10))
@pytest.mark.parametrize(
    "count",
    [
        lambda _, queue: len(done(queue.jobs())),
        lambda _, queue: sum(counts(queue)),
        lambda client, _: sum(sum(astuple(one)[1:]) for one in done(client.queues())),
    ],
    ids=["jobs", "counts", "queues"],
)
@pytest.mark.parametrize("dies", [False, True])
def test_a_job_that_moves_between_two_reads_is_seen_once(
    bench, queue, dies, count, moves_at, compacts
):
    def move(_body, _is_write):
        if bench.requests == began + moves_at:
            bench.before_request = lambda *_: None
            fail(queue, max_attempts=1) if dies else done(queue.retry(job_id))
            if compacts:
                done(client.kv.compact(bench.store.revision))

    client, job_id = bench.client(), done(queue.put("the only job"))
    if not dies:
        fail(queue, max_attempts=1)
    began, bench.before_request = bench.requests, move
    assert count(client, queue) == 1


def test_a_unique_job_is_found_by_its_own_id_while_the_queue_remembers_that(bench, queue):
    dead = done(queue.put("dead", id="ada", remember=60))
    fail(queue, max_attempts=1)
    later = done(queue.put("later", id="grace", delay=86_400))
    assert [done(queue.job(name)).id for name in ("ada", "grace")] == [dead, later]
    assert done(queue.retry("ada"))
    assert [done(queue.cancel("grace")) for _ in range(2)] == [True, False]
    bench.pass_time(60_000)
    assert not done(queue.cancel("ada"))
    assert drain(queue) == ["dead"]


@pytest.mark.parametrize("form", ["{}-reminder", "{}2", "after-{}"])
def test_a_unique_id_may_be_made_from_the_id_of_a_job(queue, form):
    name = form.format(done(queue.put("first")))
    second = done(queue.put("follows", id=name))
    assert done(queue.job(name)).id == second
    assert done(queue.cancel(name))
    assert drain(queue) == ["first"]


def test_cancelling_a_job_again_spares_the_unique_job_that_is_named_after_it(queue):
    first = done(queue.put("first"))
    done(queue.put("follows", id=first))
    assert [done(queue.cancel(first)) for _ in range(2)] == [True, False]
    assert drain(queue) == ["follows"]


def test_a_job_that_moves_while_it_is_cancelled_is_found_again(bench, queue):
    job_id = done(queue.put("job"))

    def move(body, _):
        if is_txn(body):
            bench.before_request = lambda *_: None
            fail(queue, backoff=60)

    bench.before_request = move
    assert done(queue.cancel(job_id))
    assert leftovers(bench) == []


def test_only_a_job_that_is_dead_or_backs_off_is_retried(bench, queue):
    dead, backs_off, later, waits = one_in_each_state(queue)
    retried = [
        done(queue.retry(job_id)) for job_id in (dead, dead, backs_off, later, waits, "none")
    ]
    assert retried == [True, False, True, False, False, False]
    assert done(queue.job(dead)).error == "ConnectionError"
    jobs = [take(queue, timeout=None) for _ in range(4)]
    assert [(job.id, job.attempt) for job in jobs] == [
        (one, 1) for one in (dead, backs_off, waits, later)
    ]
    assert leftovers(bench) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("dead", "asked"), [(None, "mail"), (None, "mail.dead"), ("morgue", "morgue")]
)
def test_all_dead_jobs_go_back_to_their_queue(bench, queue, dead, asked):
    ids = [done(queue.put(number)) for number in range(55)]
    for _ in ids:
        fail(queue, max_attempts=1, dead=dead)
    other, progress = bench.client().queue(asked), []
    assert done(other.retry(ids[0]))
    assert done(other.retry_dead(on_progress=progress.append)) == 54
    assert progress[:2] == [50, 54]
    assert [take(queue).id for _ in ids] == ids
    assert leftovers(bench) == []


def test_the_largest_jobs_die_and_are_retried_too(queue):
    for size in (500_000, MAX_LARGE_REQUEST_BYTES - 500):
        done(queue.put(bytes(size)))
        fail(queue, max_attempts=1)
    assert done(queue.retry_dead()) == done(queue.size()) == 2


def test_a_purge_leaves_no_lease_and_frees_the_ids(bench, queue):
    one_in_each_state(queue)
    done(queue.put("unique", id="once", delay=10**6))
    assert done(queue.purge()) == 4
    assert counts(queue) == (0, 0, 0, 1)
    assert done(queue.purge(dead=True)) == 1
    assert leftovers(bench) == []


def test_deleting_the_keys_of_a_queue_leaves_no_lease(bench, queue):
    done(queue.put("unique", id="once", delay=10**6))
    client = bench.client()
    with inside(client.kv.txn()) as t:
        t.then.delete_prefix("zraft/queue/mail/")
    assert leftovers(bench) == []


@pytest.mark.parametrize("step", range(1, 8))
def test_a_purge_during_a_put_does_not_cost_the_job_its_unique_id(bench, queue, step):
    def purge(*_):
        if bench.requests == step:
            bench.before_request = lambda *_: None
            done(queue.purge())

    bench.before_request = purge
    done(queue.put("job", id="once", delay=60))
    bench.before_request = lambda *_: None
    assert counts(queue) == (0, 1, 0, 0)
    assert len(leftovers(bench)) == 3 + 1  # keys and leases


def test_a_job_is_put_although_its_id_is_forgotten_before_it_arrives(bench, queue):
    bench.before_request = lambda *_: bench.pass_time(200)
    assert done(queue.put("job", id="once", remember=0.1)).added
    bench.before_request = lambda *_: None
    assert counts(queue) == (1, 0, 0, 0)
    assert done(queue.put("job", id="once")).added


def test_a_unique_job_that_is_refused_leaves_nothing(bench, queue):
    def refuse(body, _):
        if b"refused job" in body:
            raise zraft.Full("the store is full")

    bench.before_request = refuse
    with pytest.raises(zraft.Full):
        done(queue.put("refused job", id="once"))
    assert leftovers(bench) == []


def test_the_id_tells_whether_the_job_was_added(queue):
    first, second = (done(queue.put("job", id="once")) for _ in range(2))
    assert (first.added, second.added, done(queue.put("other")).added) == (True, False, True)
    assert isinstance(second, str)
    assert first == second
    plain = str(first)
    assert (repr(first), f"{first}", hash(first)) == (repr(plain), plain, hash(plain))
    assert second.__reduce_ex__(5) == (str, (plain,))
    for encode in (json.dumps, msgspec.json.encode, msgspec.msgpack.encode, msgpack.packb):
        assert encode({first: second}) == encode({plain: plain})
    done(queue.put({first: [second]}, priority=1))
    assert take(queue).value == {first: [first]}


def test_a_long_or_broken_error_is_cut(queue):
    def recurse(depth):
        return recurse_too(depth - 1) if depth else int("x")

    def recurse_too(depth):
        try:
            return recurse(depth)
        except ValueError as error:
            error.args = ("\udcff" + "x" * 10**6,)
            raise

    done(queue.put("job"))
    with suppress(ValueError), inside(queue.consume()):
        recurse(100)
    (job,) = done(queue.jobs())
    assert job.error.startswith("ValueError: \\udcffxxx")
    assert (len(job.error), len(job.traceback)) == (MAX_ERROR_CHARS, MAX_TRACEBACK_CHARS)


def test_an_exception_that_cannot_be_formatted_reaches_the_worker_and_is_named(bench, queue):
    class ApiError(Exception):
        def __getattr__(self, name):
            return {"code": 429}[name]

    done(queue.put("job"))
    with suppress(ApiError), inside(queue.consume(backoff=600)):
        raise ApiError
    (job,) = done(queue.jobs())
    assert job.state == "delayed"
    assert "ApiError" in job.error


def test_a_job_that_killed_its_worker_says_so(bench, queue):
    done(queue.put("poison"))
    fail(queue)
    with pytest.raises(zraft.LockLost), inside(queue.consume()):
        bench.pass_time(30_000)
    with pytest.raises(zraft.TimedOut):
        take(queue, max_attempts=2)
    (job,) = done(queue.jobs("dead"))
    assert job.attempts == 2
    assert job.error.startswith("attempt 2 did not end: its worker was killed")
    assert job.error.endswith("raised ConnectionError")


def test_a_worker_without_the_right_to_errors_works_as_before_and_asks_once(bench, queue):
    refused = []

    def refuse(body, _):
        if b"/last-error/" in body:
            refused.append(body)
            raise zraft.PermissionDenied("no right")

    bench.before_request = refuse
    done(queue.put("job"))
    fail(queue, backoff=1)
    fail(queue, max_attempts=2)
    assert len(refused) == 1
    assert [(job.value, job.error) for job in done(queue.jobs())] == [("job", None)]


def test_on_ack_has_as_much_room_as_before(bench, queue):
    done(queue.put("job"))
    with inside(queue.consume()) as job:
        for number in range(126):
            job.on_ack.put(f"sent/{number}", "")
    assert done(bench.client().kv.count()) == 126


def raise_deep(error, depth):
    if not depth:
        raise error
    # Python would fold equal frames into one line.
    if depth % 2:
        raise_deep(error, depth - 1)
    raise_deep(error, depth - 1)


def raise_chain(link, *, depth=0, padding=""):
    try:
        raise_deep(OSError(f"first cause{padding}"), depth)
    except OSError as cause:
        last = RuntimeError(f"last effect{padding}")
        if link == "group":
            raise_deep(ExceptionGroup("tasks", [cause, last]), depth)
        if link == "cause":
            last.__cause__ = cause
        raise_deep(last, depth)


@pytest.mark.parametrize("link", ["cause", "context"])
def test_a_traceback_is_what_python_prints(queue, link):
    done(queue.put("job"))
    with pytest.raises(RuntimeError) as raised, inside(queue.consume()):
        raise_chain(link)
    (job,) = done(queue.jobs())
    assert job.error == "RuntimeError: last effect"
    assert job.traceback.startswith("".join(traceback.format_exception(raised.value.__context__)))
    assert job.traceback.endswith("".join(traceback.format_exception(raised.value)[-3:]).rstrip())


@pytest.mark.parametrize("link", ["cause", "context", "group"])
@pytest.mark.parametrize(("depth", "lines"), [(30, 0), (0, 2_000), (30, 2_000)])
def test_a_cut_traceback_keeps_its_first_cause_and_its_end(queue, link, depth, lines):
    done(queue.put("job"))
    with suppress(RuntimeError, ExceptionGroup), inside(queue.consume()):
        try:
            raise_chain(link, depth=depth, padding=lines * "\nmore")
        except ExceptionGroup as group:
            raise group from None
    (job,) = done(queue.jobs())
    assert len(job.traceback) <= MAX_TRACEBACK_CHARS
    before, after = job.traceback.split("OSError: first cause")
    assert "raise error" in before
    assert "RuntimeError: last effect" in after


# Refused acknowledgements


def deny(bench, part):
    def refuse(body, is_write):
        if is_write and part in body:
            raise zraft.PermissionDenied("no right")

    bench.before_request = refuse


@pytest.mark.parametrize(
    ("work", "error"),
    [
        (lambda job: job.on_ack.put("denied", ""), zraft.PermissionDenied),
        (lambda job: job.move_to("denied"), zraft.PermissionDenied),
        (lambda job: job.on_ack.put("sent", "", lease=404), zraft.InvalidCommand),
        (lambda job: [job.on_ack.put(f"{n}", "") for n in range(200)], zraft.InvalidCommand),
    ],
)
def test_a_refused_acknowledgement_is_a_failed_attempt(bench, queue, work, error):
    done(queue.put("job"))
    deny(bench, b"denied")
    began_ms = bench.now_ms
    for state in ("delayed", "dead"):
        with pytest.raises(error), inside(queue.consume(backoff=600, max_attempts=2)) as job:
            work(job)
        (found,) = done(queue.jobs())
        assert found.state == state
        assert found.error.startswith(f"zraft.errors.{error.__name__}: ")
        assert found.traceback.count(found.error) == 1
    assert bench.now_ms - began_ms == 600_000


def test_a_job_backs_off_if_a_full_store_refuses_its_result(bench, queue):
    done(queue.put("job"))
    for key in "abc":
        done(bench.client().kv.put(key, bytes(1 << 19)))
    bench.bounds = bench.bounds._replace(max_bytes=1 << 20)
    bench.pass_time(0)
    began_ms = bench.now_ms
    with pytest.raises(zraft.Full), inside(queue.consume(backoff=600)) as job:
        job.on_ack.put("sent", bytes(10_000))
    assert (take(queue, timeout=None).attempt, bench.now_ms - began_ms) == (2, 600_000)


def test_a_job_that_its_worker_may_not_bury_keeps_its_error(bench, queue):
    done(queue.put("job"))
    deny(bench, b"mail.dead")
    fail(queue, max_attempts=1)
    bench.before_request = lambda *_: None
    with pytest.raises(zraft.TimedOut):
        take(queue, max_attempts=1)
    assert [job.error for job in done(queue.jobs("dead"))] == ["ConnectionError"]


# Outages and deploys


@pytest.mark.parametrize(
    ("outage_s", "keep_waiting", "is_done"),
    [(29, False, True), (31, False, False), (99, True, True)],
)
def test_the_acknowledgement_waits_through_an_outage(bench, queue, outage_s, keep_waiting, is_done):
    def refuse(*_):
        if bench.now_ms < ends_ms:
            bench.outage(5_000)
            raise zraft.Unavailable("no leader")

    done(queue.put("job"))
    ends_ms = bench.now_ms + 1000 * (outage_s - 5 if is_done else outage_s + 5)
    with suppress(zraft.Unavailable), inside(queue.consume(keep_waiting=keep_waiting)):
        bench.before_request = refuse
    bench.before_request = lambda *_: None
    assert done(queue.size()) == (0 if is_done else 1)


def held(wrap):
    busy = zraft.Busy("nothing changed", why=f"n1 says: {HELD}")
    Refusal("n1", HELD).attach_to(busy)
    if wrap == "restart":
        return zraft.OutcomeUnknown("no reply")
    if wrap == "group":
        return ExceptionGroup("tasks", [busy])
    error = RuntimeError("could not record it")
    error.__cause__ = busy
    return error if wrap == "cause" else busy


@pytest.mark.slow
@pytest.mark.parametrize("wrap", [None, "cause", "group", "restart"])
def test_a_job_that_meets_a_deploy_waits_for_its_end_and_loses_no_attempt(bench, wrap):
    client = bench.client()
    queue, error = client.queue("mail"), held(wrap)
    job_id = done(queue.put("job"))
    seen = []
    for _ in range(2):
        seen.clear()
        bench.is_held = True
        with pytest.raises(type(error)), inside(queue.consume(max_attempts=1)) as job:
            raise error
        assert (job.id, job.attempt) == (job_id, 1)
        bench.alarms.append(
            (bench.now_ms + 500_000, lambda: seen.append((counts(queue), drain(queue))))
        )
        bench.alarms.append(
            (ends_ms := bench.now_ms + 600_000, lambda: setattr(bench, "is_held", False))
        )
        done(client.background[-1](Asynchronous(bench)))
        assert seen == [((0, 1, 0, 0), [])]
        assert bench.now_ms - ends_ms <= 2_000
    assert (take(queue, max_attempts=1).attempt, leftovers(bench)) == (1, [])


def test_a_job_loses_no_attempt_while_a_deploy_restarts_the_only_node(bench, queue):
    def refuse(*_):
        if bench.now_ms < back_ms:
            raise zraft.Unavailable("no node answers")

    done(queue.put("job"))
    back_ms = bench.now_ms + 10_000
    with suppress(zraft.Busy), inside(queue.consume(max_attempts=1)):
        bench.before_request = refuse
        raise held(None)
    assert [(job.state, job.attempts) for job in done(queue.jobs())] == [("delayed", 0)]


def test_any_other_busy_counts_as_an_attempt(queue):
    done(queue.put("job"))
    with suppress(zraft.Busy), inside(queue.consume(max_attempts=1)):
        raise zraft.Busy("nothing changed", why="n1 says: too many requests")
    assert counts(queue) == (0, 0, 0, 1)
