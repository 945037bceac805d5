"""`queue.work` on a real store: what it costs, its order, and each way in which a job ends."""

import asyncio
import random
from contextlib import suppress

import pytest

import zraft
from tests.support.store_clients import Asynchronous, bench, done, inside  # noqa: F401
from zraft.client.aio.queueing.endings import UNBURIED_MS
from zraft.client.recipes.job_keys import QueueKeys
from zraft.client.recipes.job_order import MAX_SPREAD, memory_of
from zraft.client.values.fences import Fencing
from zraft.client.values.job_handlers import WorkOptions
from zraft.machine.kv.commands import Txn, decode_command
from zraft.protocol.wire import MAX_LARGE_REQUEST_BYTES

# ruff: noqa: F811


class Rig:
    """A queue with the jobs 0 to 7, and a worker. The acknowledgement of job 1 claims job 2."""

    def __init__(self, bench):
        self.client = bench.client()
        self.queue = self.client.queue("mail")
        self.other = bench.client().queue("mail")
        self.ids = [done(self.other.put(number)) for number in range(8)]
        self.jobs = []
        self.outcomes = []

    def work(self, at_3=lambda job: None, *, each=lambda job: None, **options):
        """Run a burst, with an action in the first attempt of job 3; return the jobs' values."""

        def handler(job):
            self.jobs.append(job)
            each(job)
            if [one.value for one in self.jobs[:5]] == [0, 1, 2, 3]:
                at_3(job)

        worker = self.queue._worker(handler, WorkOptions(**{"burst": True, **options}))
        self.stop = worker._pool.stop.request
        worker._pool.on_attempt = lambda attempt: self.outcomes.append(attempt.outcome)
        done(worker._consume() if isinstance(self.client, Asynchronous) else worker._run())
        if worker.error:
            raise worker.error
        return [job.value for job in self.jobs]

    def attempts(self):
        return {job.attempt for job in self.jobs}


@pytest.fixture
def rig(bench, monkeypatch):
    monkeypatch.setattr(asyncio, "create_task", lambda handler: handler)  # there is no event loop
    return Rig(bench)


def is_chained(body, is_write):
    txn = decode_command(body) if is_write else None
    return isinstance(txn, Txn) and any(isinstance(step, Txn) for step in txn.then)


def throw(error):
    raise error


@pytest.mark.slow
@pytest.mark.parametrize("beside", ["nothing", "a later job", "rivals", "a fence"])
def test_a_busy_worker_needs_one_entry_and_one_request_for_each_job(bench, rig, beside):
    def note_costs(job):
        costs.append(bench.costs())
        if beside == "rivals":
            memory_of(rig.client, QueueKeys.of("mail").prefix).spread.width = MAX_SPREAD
        if beside == "a fence":
            Fencing(job).current()

    costs = []
    for number in range(8, 43):
        done(rig.other.put(number))
    if beside == "a later job":
        done(rig.other.put("later", delay=60))
    assert rig.work(each=note_costs) == [*range(43)]
    assert [costs[-1][kind] - costs[2][kind] for kind in (0, 1)] == [40, 40]
    tokens = [job.token for job in rig.jobs]
    assert tokens == sorted({*tokens})


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_the_order_is_that_of_consume(bench, rig, seed):
    def script(queue):
        draws, seen = random.Random(seed), []

        def handler(job):
            seen.append((job.value, job.attempt))
            if draws.random() < 0.3:
                how = {"priority": draws.randint(-1, 1), "delay": draws.choice([0, 0, 0.05])}
                done(queue.put(f"after {len(seen)}", **how))
            bench.pass_time(draws.choice([0, 0, 20, 20, 200]))
            if draws.random() < 0.1:
                raise ConnectionError

        for number in range(8, 30):
            done(queue.put(number))
        return handler, seen

    handler, expected = script(rig.other)
    while done(rig.other.counts()).waiting:
        with suppress(ConnectionError), inside(rig.queue.consume(max_attempts=3)) as job:
            handler(job)
    done(rig.other.purge())
    rig = Rig(bench)
    handler, seen = script(rig.other)
    rig.work(each=handler, max_attempts=3)
    assert seen == expected


def test_a_job_that_a_rival_releases_is_not_left_behind(bench, rig):
    done(rig.other.put("held", priority=1))
    with suppress(zraft.LockLost), inside(rig.other.consume()) as held:
        seen = rig.work(lambda _: done(held.lease.end()), each=lambda _: bench.pass_time(60))
    assert seen == [0, 1, 2, 3, 4, "held", 5, 6, 7]


@pytest.mark.parametrize("error", [ValueError(), SystemExit(0), asyncio.CancelledError()])
def test_a_failed_job_is_logged_and_backs_off(rig, caplog, error):
    assert rig.work(lambda _: throw(error), backoff=60) == [*range(8)]
    (left,) = done(rig.other.jobs())
    assert (left.value, left.state) == (3, "delayed")
    assert type(error).__name__ in left.error
    assert [record.exc_info[1] for record in caplog.records] == [error]


class WrapperError(Exception):
    """It passes attributes on to one that is missing, so that Python cannot print it."""

    def __getattr__(self, name):
        return getattr(self.wrapped, name)


class AmbiguousError(Exception):
    def __bool__(self):
        raise ValueError("the truth value of an array is ambiguous")


@pytest.mark.parametrize("kind", [WrapperError, AmbiguousError, GeneratorExit])
def test_an_odd_exception_fails_only_its_job(rig, kind):
    rig.work(lambda _: throw(kind()), max_attempts=1)
    assert rig.outcomes == [*3 * ["done"], "failed", *4 * ["done"]]
    (dead,) = done(rig.other.jobs())
    assert kind.__name__ in dead.error


def put_largest(queue):
    for size in range(MAX_LARGE_REQUEST_BYTES, 0, -50):
        with suppress(zraft.TooLargeError):
            return done(queue.put(bytes(size), priority=1))
    raise AssertionError("no job fits")


def test_a_job_that_is_too_large_to_move_backs_off_and_then_stays(bench, rig, caplog):
    def work():
        rig.work(each=lambda job: job.id == large and throw(KeyError()), backoff=60, max_attempts=2)
        (job,) = done(rig.other.jobs())
        assert (job.id, job.state, job.error) == (large, "delayed", "KeyError")
        return [job.attempt for job in rig.jobs if job.id == large]

    large = put_largest(rig.other)
    assert work() == [1]
    bench.pass_time(59_000)
    assert work() == [1]
    bench.pass_time(2_000)
    assert work() == [1, 2]
    bench.pass_time(UNBURIED_MS + 1_000)
    assert work() == [1, 2]
    assert caplog.text.count("too large to move") == 2
    assert done(rig.other.cancel(large))
    assert done(rig.client.kv.scan()) == done(rig.client.kv.leases()) == []


def test_consume_passes_a_job_that_is_too_large_to_bury(rig):
    put_largest(rig.other)
    with suppress(KeyError), inside(rig.queue.consume()):
        raise KeyError
    with inside(rig.queue.consume(max_attempts=1)) as job:
        assert job.value == 0


def test_the_last_failure_is_logged_before_the_death(rig, caplog):
    rig.work(lambda _: throw(ValueError()), max_attempts=1)
    failure, death = caplog.messages
    assert failure.endswith("has failed in attempt 1")
    assert death.endswith("is dead")


def test_an_interrupt_releases_the_job(rig):
    with pytest.raises(KeyboardInterrupt):
        rig.work(lambda _: throw(KeyboardInterrupt), backoff=60)
    assert done(rig.other.counts()).waiting == 5


def test_a_burst_ends_beside_a_job_that_always_fails(rig):
    def fail_one(job):
        assert job.value != 3

    assert rig.work(each=fail_one).count(3) == 3
    assert rig.work(each=fail_one).count(3) == 4
    assert rig.work(each=fail_one, max_attempts=7).count(3) == 7
    assert done(rig.other.counts()).dead == 1


def test_a_chained_job_without_attempts_left_is_buried(rig):
    done(rig.client.kv.put(QueueKeys.of("mail").jobs + rig.ids[4].encode(), b"\x04"))
    assert rig.work(max_attempts=1) == [0, 1, 2, 3, 5, 6, 7]
    assert [job.value for job in done(rig.other.jobs("dead"))] == [4]


@pytest.mark.parametrize("error", [zraft.Full, zraft.TooLargeError, zraft.Unavailable])
def test_a_refused_chain_fails_no_job(bench, rig, error):
    bench.before_request = lambda *request: is_chained(*request) and throw(error("refused"))
    assert rig.work() == [*range(8)]
    assert rig.outcomes == 8 * ["done"]


def test_a_refused_on_ack_fails_only_its_job(rig):
    rig.work(lambda job: job.on_ack.put("key", "", lease=999_999), max_attempts=1)
    assert rig.outcomes == [*3 * ["done"], "failed", *4 * ["done"]]


def test_an_outcome_that_stays_unknown_strands_no_job(bench, rig):
    def lose_reply(body, is_write):
        bench.before_request = lambda *_: None
        assert is_chained(body, is_write)
        bench.apply(body)
        raise zraft.SessionExpired("unknown")

    assert rig.work(lambda _: setattr(bench, "before_request", lose_reply)) == [*range(8)]
    assert done(rig.other.size()) == 0


def test_a_long_outage_during_a_chained_claim_costs_no_attempt(bench, rig):
    bench.before_request = lambda *request: is_chained(*request) and bench.outage(60_000)
    assert rig.work(max_attempts=1) == [*range(8)]


def test_a_cancelled_job_takes_no_other_with_it(rig):
    def cancel(job):
        job.on_ack.put("effect", "")
        done(rig.other.cancel(job.id))

    assert rig.work(cancel) == [*range(8)]
    assert [job.value for job in rig.jobs if job.lost.is_set()] == [3]
    assert (rig.outcomes[3], rig.attempts()) == ("lost", {1})
    assert done(rig.client.kv.get("effect")) is None


def test_each_job_has_its_whole_visibility_and_its_leased_keys_end_with_it(bench, rig):
    def check(job):
        assert job.left >= 0.95
        assert not any(earlier.left for earlier in rig.jobs[:-1])
        assert done(rig.client.kv.get("leased")) is None
        bench.pass_time(90)

    def use_lease(job):
        done(rig.client.kv.put("leased", "", lease=job.lease.id))

    rig.work(use_lease, each=check, visibility=1)
    assert rig.outcomes == 8 * ["done"]
    assert done(rig.client.kv.leases()) == []


@pytest.mark.parametrize("is_claim_sent", [False, True])
def test_a_stop_costs_no_attempt(bench, rig, is_claim_sent):
    def stop(_):
        if is_claim_sent:
            bench.before_request = lambda *_: rig.stop()
        else:
            rig.stop()

    assert rig.work(stop, burst=False) == [*range(4 + is_claim_sent)]
    assert {(job.state, job.attempts) for job in done(rig.other.jobs())} == {("waiting", 0)}
    assert not any(job.lost.is_set() for job in rig.jobs)


def test_a_job_that_meets_a_deploy_keeps_its_attempt(bench, rig):
    bench.is_held = True
    rig.work(lambda _: throw(zraft.Busy("held")), max_attempts=1)
    assert rig.outcomes[3] == "deferred"
    bench.pass_time(60_000)
    assert rig.work(max_attempts=1) == [*range(8), 3]


def test_it_waits_through_an_outage_but_not_for_a_right(bench, rig, caplog):
    def refuse(*_):
        raise (zraft.Unavailable if bench.now_ms < 10_000 else zraft.PermissionDenied)("no")

    bench.before_request = refuse
    with pytest.raises(zraft.PermissionDenied):
        rig.work()
    assert caplog.text.count("waits for the cluster") == 1


def test_it_drains_a_full_store(bench, rig):
    bench.bounds = bench.bounds._replace(max_bytes=1 << 20)
    bench.pass_time(0)
    for number in range(11):
        done(rig.client.kv.put(f"filler/{number}", bytes(100_000)))
    assert rig.work(each=lambda job: job.on_ack.put(f"{job.value}", "")) == [*range(8)]
    assert done(rig.other.size()) == 0
    with pytest.raises(zraft.Full):
        done(rig.other.put("more"))


def generator(job):
    yield job


@pytest.mark.parametrize(
    ("handler", "options"),
    [
        (None, {}),
        (lambda: None, {}),
        (generator, {}),
        (id, {"concurrency": 0}),
        (id, {"visibility": 0}),
        (id, {"dead": "other"}),
        (id, {"timeout": 1}),
    ],
)
def test_a_wrong_call_claims_nothing(bench, rig, handler, options):
    before = bench.costs()
    with pytest.raises((TypeError, zraft.ControlError)):
        rig.queue.work_in_background(handler, **options)
    assert bench.costs() == before
