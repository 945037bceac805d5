"""What waiting for a job and taking it cost, in log entries, requests and bytes."""

from contextlib import suppress

import pytest

import zraft
from tests.support.store_clients import EPOCH_MS, bench, done, inside  # noqa: F401
from zraft.client.recipes.job_keys import DELAY_CLAIM, QueueKeys, new_slot, retry_slot, timed
from zraft.client.recipes.wait_queue import recipe_prefix
from zraft.machine.kv.commands import TXN, Set, encode_grant, encode_put, encode_set
from zraft.machine.kv.quota import MAX_RESERVED_LEASES
from zraft.machine.kv.results import decode_lease_result
from zraft.protocol.entries import pack

# ruff: noqa: F811


def keys_of(name):
    return QueueKeys(recipe_prefix("queue", name))


def grant(bench, ttl_ms, **options):
    return decode_lease_result(bench.apply(encode_grant(ttl_ms, **options))).lease


def fill(bench, name, count, *, is_delayed=False, attempts=0, is_timed=True):
    """Write jobs as a producer would, but faster: all delays share a lease."""
    keys, lease = keys_of(name), grant(bench, 10**9)
    for number in range(count):
        due_ms = EPOCH_MS + (0 if attempts else 10**9) + number if is_delayed else None
        due_ms = timed(due_ms) if is_delayed and is_timed else due_ms
        slot = new_slot(0, bench.store.revision, due_ms)
        for _ in range(1 + attempts):
            bench.apply(encode_put(keys.jobs + slot, b"\x00"))
        if is_delayed and not attempts:
            bench.apply(encode_set(Set(keys.claims + slot, DELAY_CLAIM, lease)))


def line_up_dead_workers(bench, count):
    for _ in range(count):
        lease = grant(bench, 10**9)
        bench.apply(encode_set(Set(b"%s%016x" % (keys_of("mail").waiting, lease), b"", lease)))


def take(queue, **options):
    with inside(queue.consume(**{"timeout": 0, **options})) as job:
        return job


def fail(queue):
    with suppress(ConnectionError), inside(queue.consume(timeout=0)) as job:
        raise ConnectionError
    return job


def cost_of(bench, work):
    before = bench.costs()
    with suppress(zraft.TimedOut):
        work()
    return [after - first for first, after in zip(before, bench.costs(), strict=True)]


@pytest.mark.parametrize(
    "many",
    [
        pytest.param(2_000, marks=pytest.mark.slow),
        pytest.param(100_000, marks=pytest.mark.thorough),
    ],
)
def test_taking_a_job_costs_the_same_with_many_waiting_or_delayed_jobs(bench, many):
    def costs(name):
        queue = bench.client().queue(name)
        found = [cost_of(bench, lambda: take(queue))]  # only delayed jobs, and none is due
        done(queue.put("due", delay=1))
        bench.pass_time(1_000)
        found.append(cost_of(bench, lambda: take(queue)))
        fill(bench, name, counts[name])
        return [*found, cost_of(bench, lambda: take(bench.client().queue(name)))]

    counts = {"many": many, "some": 10}
    for name, count in counts.items():
        fill(bench, name, count, is_delayed=True)
    for large, small in zip(costs("many"), costs("some"), strict=True):
        assert large[:2] == small[:2]
        assert large[2] <= 1.1 * small[2]  # larger numbers take more bytes
    assert small[:2] == [4, 8]


def test_a_stream_of_delayed_puts_does_not_prolong_the_search(bench):
    fill(bench, "mail", 500, is_delayed=True, is_timed=False)
    lease = grant(bench, 10**9)

    def put_one(*_):
        slot = new_slot(0, bench.store.revision, 2 * EPOCH_MS)
        bench.apply(encode_put(keys_of("mail").jobs + slot, b"\x00"))
        bench.apply(encode_set(Set(keys_of("mail").claims + slot, DELAY_CLAIM, lease)))

    bench.before_request = put_one
    _, requests, _ = cost_of(bench, lambda: take(bench.client().queue("mail")))
    assert requests == 7


@pytest.mark.slow
@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("is_delayed", [False, True])
def test_failing_jobs_are_read_once_and_then_take_turns_at_a_constant_cost(bench, is_delayed):
    fill(bench, "mail", 400, is_delayed=is_delayed, attempts=3)
    client, tried = bench.client(), []
    tried.append(fail(client.queue("mail")).id)
    for _ in range(799):
        _, requests, size_bytes = cost_of(
            bench, lambda: tried.append(fail(client.queue("mail")).id)
        )
        assert requests <= 17
        assert size_bytes < 8_000  # all keys are over 30,000
    assert len({*tried}) == 400
    assert tried[:400] == tried[400:]


@pytest.mark.parametrize("priority", [1, 0, -1])
def test_a_new_job_is_found_behind_failing_ones_that_pause(bench, priority):
    fill(bench, "mail", 200, attempts=12)
    queue = bench.client().queue("mail")
    fail(queue)
    done(queue.put("new", priority=priority))
    began_ms = bench.now_ms
    assert (take(queue, timeout=5).value, bench.now_ms) == ("new", began_ms)


def test_a_job_that_a_slow_producer_puts_among_failing_ones_gets_its_turn(bench):
    fill(bench, "mail", 20, attempts=3)
    slot = new_slot(0, bench.store.revision)
    fill(bench, "mail", 20, attempts=3)
    queue = bench.client().queue("mail")
    for _ in range(30):
        fail(queue)
    bench.apply(encode_put(keys_of("mail").jobs + slot, b"\x01"))
    assert 1 in [fail(queue).value for _ in range(41)]


@pytest.mark.slow
def test_many_overdue_jobs_are_read_once_and_then_cost_the_same_each(bench):
    keys = keys_of("mail")
    for number in range(5_000):
        slot = new_slot(
            number % 1000 == 999, bench.store.revision, timed(EPOCH_MS - 10**6 + number)
        )
        bench.apply(encode_put(keys.jobs + slot, b"\x01" if number % 1000 == 999 else b"\x00"))
    queue = bench.client().queue("mail")
    values = [take(queue).value]
    for _ in range(20):
        _, requests, size_bytes = cost_of(bench, lambda: values.append(take(queue).value))
        assert requests <= 16
        assert size_bytes < 20_000  # all keys are over 400,000
    assert values == 5 * [1] + 16 * [0]


def test_a_worker_that_is_overtaken_gets_another_job_in_the_same_entry(bench):
    queue, rival = bench.client().queue("mail"), bench.client().queue("mail")
    for number in range(40):
        done(queue.put(number))

    def overtake(body, _):
        if body[1] == TXN and b"pid " in body:
            bench.before_request = lambda *_: None
            for _ in range(3):
                take(rival)

    costs = []
    for _ in range(5):
        bench.before_request = overtake
        costs.append(cost_of(bench, lambda: take(queue))[0] - 3 * 4)
    assert costs == [5, 4, 4, 4, 4]


def test_claims_whose_jobs_were_deleted_hide_nothing(bench):
    lease = grant(bench, 10**9)
    for number in range(100):
        bench.apply(encode_set(Set(keys_of("mail").claims + new_slot(1, number), b"", lease)))
    queue = bench.client().queue("mail")
    done(queue.put("job"))
    assert take(queue).value == "job"


@pytest.mark.parametrize("timeout", [0, 0.1, 1, 5])
def test_polling_an_empty_queue_writes_nothing(bench, timeout):
    queue = bench.client().queue("mail")
    for _ in range(3):
        entries, _, _ = cost_of(bench, lambda: take(queue, timeout=timeout))
        assert entries == 0


def test_a_worker_that_waits_for_longer_stands_in_line_until_it_leaves(bench):
    client, seen = bench.client(), []
    bench.alarms.append((bench.now_ms + 1_000, lambda: seen.extend(done(client.kv.scan()))))
    with pytest.raises(zraft.TimedOut):
        take(client.queue("mail"), timeout=6)
    assert [item.key.startswith(keys_of("mail").waiting) for item in seen] == [True]
    assert done(client.kv.scan()) == done(client.kv.leases()) == []


@pytest.mark.parametrize(("dead", "most_ms"), [(1, 2_000), (100, 11_000)])
def test_dead_workers_hold_up_the_line_only_for_a_moment(bench, dead, most_ms):
    line_up_dead_workers(bench, dead)
    client, put_ms = bench.client(), bench.now_ms + 10
    bench.alarms.append((put_ms, lambda: done(client.queue("mail").put("job"))))
    assert take(client.queue("mail"), timeout=None).value == "job"
    assert 1_000 <= bench.now_ms - put_ms <= most_ms
    assert done(client.kv.scan()) == []


def test_a_lone_worker_behind_a_dead_one_gets_the_jobs_in_order(bench):
    line_up_dead_workers(bench, 1)
    queue = bench.client().queue("mail")
    bench.alarms.append((bench.now_ms + 10, lambda: [done(queue.put(n)) for n in range(3)]))
    assert [take(queue, timeout=None).value for _ in range(3)] == [0, 1, 2]


def test_a_busy_worker_does_not_hide_that_the_line_is_stalled(bench):
    line_up_dead_workers(bench, 25)
    busy, began_ms = bench.client().queue("mail"), bench.now_ms
    bench.alarms.append((began_ms + 10, lambda: fill(bench, "mail", 50)))
    bench.alarms += [(began_ms + 500 * n, lambda: take(busy)) for n in range(1, 51)]
    take(bench.client().queue("mail"), timeout=20)
    assert bench.now_ms - began_ms == 6_000


@pytest.mark.parametrize(("waited_s", "left_s"), [(1, 29), (9, 30)])
def test_a_wait_in_line_does_not_use_up_the_visibility(bench, waited_s, left_s):
    queue = bench.client().queue("mail")
    bench.alarms.append((bench.now_ms + 1000 * waited_s, lambda: done(queue.put("job"))))
    with inside(queue.consume(visibility=30)) as job:
        assert job.left == left_s
        bench.pass_time(1000 * left_s - 1)
    assert done(queue.size()) == 0


@pytest.mark.parametrize("may_write", [False, True])
def test_a_worker_that_may_not_stand_in_line_waits_beside_it_and_asks_once(bench, may_write):
    refused = []

    def refuse(body, is_write):
        if keys_of("mail").waiting in body and not (is_write and may_write):
            refused.append(body)
            raise zraft.PermissionDenied("no right")

    client, bench.before_request = bench.client(), refuse
    for _ in range(2):
        bench.alarms.append((bench.now_ms + 9_000, lambda: done(client.queue("mail").put("job"))))
        assert take(client.queue("mail"), timeout=None).value == "job"
    assert len(refused) == 1
    assert done(client.kv.scan()) == done(client.kv.leases()) == []


@pytest.mark.thorough
def test_a_full_store_with_more_delayed_jobs_than_its_reserve_can_be_drained(bench):
    client = bench.client()
    queue = client.queue("mail")
    assert MAX_RESERVED_LEASES < 5_000
    for number in range(5_000):
        done(queue.put(number, delay=60, id=f"{number}"))
    for _ in range(3):
        done(queue.put("now"))
    bench.bounds = bench.bounds._replace(max_bytes=1 << 20)
    bench.pass_time(0)
    for options in ({}, {"delay": 1}, {"id": "new"}):
        with pytest.raises(zraft.Full):
            done(queue.put("no room", **options))
    for options in ({"backoff": 600}, {"max_attempts": 1}):
        with suppress(ConnectionError), inside(queue.consume(**options)):
            raise ConnectionError
    assert take(client.queue("mail.dead")).value == take(queue).value == "now"
    assert sorted(take(queue, timeout=None, visibility=90).value for _ in range(5_000)) == [
        *range(5_000)
    ]
    assert take(queue, timeout=None).attempt == 2
    assert done(queue.size()) == 0


def put_and_back_off(queue):
    job_id = done(queue.put("job"))
    with suppress(ValueError), inside(queue.consume(timeout=0, backoff=10**7)):
        raise ValueError
    return job_id


def put_and_finish(queue):
    job_id = done(queue.put("job"))
    take(queue)
    return job_id


CANCELS = {
    "plain": (lambda queue: done(queue.put("job", delay=3600)), True),
    "unique": (lambda queue: done(queue.put("job", delay=3600, id="own")), True),
    "backing off": (put_and_back_off, True),
    "done": (put_and_finish, False),
    "forgotten": (lambda _: "own", False),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", CANCELS)
def test_a_cancel_costs_the_same_at_any_size_of_the_queue(bench, kind):
    queue, keys, costs = bench.client().queue("mail"), keys_of("mail"), []
    prepare, is_found = CANCELS[kind]
    for size in 600, 2400:
        for number in range(size):
            slot = new_slot(0, 1, timed(EPOCH_MS + 10**6 + number))
            bench.apply(encode_put(keys.jobs + slot, b"\x00"))
            bench.apply(encode_put(keys.unique + slot, slot))
        job_id = prepare(queue)
        before = bench.costs()
        assert done(queue.cancel(job_id)) is is_found
        costs.append([after - was for after, was in zip(bench.costs(), before, strict=True)])
        assert done(bench.client().kv.count(keys.names)) == 0
    assert costs[1] == pytest.approx(costs[0], rel=0.05)


@pytest.mark.parametrize("error", [None, ["an error of 0.15.0", "", 1, ""]])
def test_a_cancel_finds_what_the_last_release_has_stored(bench, error):
    """It has no index of the `id=`, and an error names no slot."""
    queue, keys = bench.client().queue("mail"), keys_of("mail")
    job_id = new_slot(0, 1)[:-16] + b"5e0c5e0c5e0c5e0c"
    bench.apply(encode_put(keys.jobs + retry_slot(job_id, 1, timed(EPOCH_MS + 10**7)), b"\x00"))
    bench.apply(encode_put(keys.unique + b"own", job_id))
    if error:
        bench.apply(encode_put(keys.errors + job_id, pack(error)))
    for number in range(600 if error else 6):
        bench.apply(
            encode_put(keys.jobs + new_slot(0, 1, timed(EPOCH_MS + 10**6 + number)), b"\x00")
        )
    assert done(queue.cancel(job_id.decode()))
    assert done(queue.put("job", id="own")).added


@pytest.mark.parametrize("refusal", [zraft.Full, zraft.PermissionDenied])
def test_a_job_is_found_although_its_error_was_refused(bench, refusal):
    def refuse(body, is_write):
        if is_write and b"/last-error/" in body:
            raise refusal("refused")

    queue, keys = bench.client().queue("mail"), keys_of("mail")
    for number in range(600):
        slot = new_slot(0, 1, timed(EPOCH_MS + 10**6 + number))
        bench.apply(encode_put(keys.jobs + slot, b"\x00"))
    bench.before_request = refuse
    first, second = put_and_back_off(queue), put_and_back_off(queue)
    bench.before_request = lambda *_: None
    assert done(queue.retry(first))
    assert done(queue.cancel(second))
    assert take(queue).id == first
