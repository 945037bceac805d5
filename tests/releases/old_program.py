"""A user's program, written for the releases: `KIND fill ROUND`, `KIND read`, `KIND history`.

It runs with each release and with today's zraft, so it uses only what the releases offered.
"""

import json
import sys
from contextlib import suppress
from pathlib import Path

import zraft

HAS_LEASES = zraft.__version__ != "0.1.0"
REQUESTS = Path("requests")  # of exactly-once writes, which have to stay applied once
HAS_TIMED_JOBS = Path("timed")  # if the first writer was 0.9.0 or later


def remember(session):
    with REQUESTS.open("a") as file:
        file.write(f"{session.session_id:x}-1\n")


def fill_store(client, turn):
    kv = client.kv
    for number in range(40):
        kv.put(f"user/{number % 25}", f"{turn}: größe {number}")
    kv.put(b"\x00\xff binary %d" % turn, bytes(range(256)))
    kv.put(f"empty/{turn}", b"")
    kv.put("large", bytes([turn]) * 300_000)
    kv.delete(f"user/{turn}")
    assert kv.cas(f"cas/{turn}", expect=None, set="first")
    session = client.session()
    session.kv.put(f"once/{turn}", "applied")
    remember(session)
    if HAS_LEASES:
        kv.put(f"ttl/{turn}", "x", ttl=3600)
        lease = kv.grant(7200).lease
        kv.put(f"leased/{turn}/a", "1", lease=lease)
        kv.put(f"leased/{turn}/b", "2", lease=lease)
        kv.incr(f"leased/{turn}/b")  # before level 5, this takes the key off its lease
        with kv.txn() as t:
            t.then.put(f"txn/{turn}", "1")
            t.then.delete_prefix(f"user/{turn}")
        client.queue("jobs").put({"turn": turn})


def read_store(client):
    for request in REQUESTS.read_text().split():
        client.repeat(request).kv.put("repeated", "must not be applied")
    items = client.kv.scan("")
    leases = [client.kv.lease(item.lease).facts for item in items if item.lease]
    return [[tuple(item) for item in items], [(one.ttl_ms, one.keys) for one in leases]]


def history_store(client):
    now = client.kv.entry("large").revision
    past = [client.kv.scan("user/", revision=revision) for revision in range(2, now, 9)]
    events = client.kv.watch("", from_revision=2, within=1)
    return [now, [[tuple(item) for item in items] for items in past], [tuple(e) for e in events]]


def fill_queue(client, turn):
    queue = client.queue("mail")
    if turn == 1 and hasattr(queue, "jobs"):
        HAS_TIMED_JOBS.touch()
    queue.put({"later": turn}, delay=7200, priority=turn)
    queue.put({"once": turn}, id=f"größe {turn}", remember=7200)
    with suppress(ValueError), queue.consume(backoff=7200, timeout=60):
        raise ValueError
    with suppress(ValueError), client.queue("jobs").consume(max_attempts=1, timeout=60):
        raise ValueError
    if hasattr(queue, "work"):  # from 0.12.0 on
        work_off(client.queue("reports"), turn)


def work_off(queue, turn):
    """Leave what chained claims write: an acknowledgement with a put, and a dead job."""

    def handle(job):
        if job.value == "bad":
            raise ValueError("größe")
        job.on_ack.put(f"reported/{turn}", job.value)

    for value in ("bad", "good"):
        queue.put(value)
    queue.work(handle, max_attempts=1, burst=True)


def read_queue(client):
    queue = client.queue("mail")
    found = [queue.put("must not be added", id=f"größe {turn}") for turn in (1, 2)], queue.size()
    if not HAS_TIMED_JOBS.exists():
        return found
    jobs = [*queue.jobs(), *client.queue("jobs").jobs("dead")]
    jobs += client.queue("reports").jobs("dead")
    assert {"delayed", "dead"} <= {job.state for job in jobs if job.error}
    return found, [(job.id, job.state, job.due, job.error, job.traceback) for job in jobs]


def fill_jobs(client, turn):
    fill_store(client, turn)
    fill_queue(client, turn)


def read_jobs(client):
    return [read_queue(client), read_store(client)]


def order(**fields):
    return json.dumps(fields).encode()


def fill_bank(client, turn):
    for number in range(20):
        client.command(order(type="deposit", account=f"a{number % 7}", amount=number + turn))
    client.command(order(type="transfer", source="a1", target="a2", amount=3))
    session = client.session()
    session.command(order(type="deposit", account="a0", amount=1000))
    remember(session)


def read_bank(client):
    again = order(type="deposit", account="a0", amount=1000)
    results = [client.repeat(request).command(again) for request in REQUESTS.read_text().split()]
    return [results, [client.query(b"a%d" % number) for number in range(7)]]


def fill_inventory(client, turn):
    from examples.inventory import Inventory, OutOfStock

    inventory = client.proxy(Inventory)
    for number in range(20):
        inventory.add(f"sku{number % 7}", number + turn)
    inventory.cancel(inventory.reserve({"sku1": 2}))
    inventory.reserve({"sku1": 1, "sku2": 3})
    try:
        inventory.reserve({"sku3": 1, "missing": 1})
    except OutOfStock:
        return
    raise AssertionError("reserved what is not in stock")


def read_inventory(client):
    from examples.inventory import Inventory

    return [client.proxy(Inventory).count(f"sku{number}") for number in range(7)]


def fill_both(client, turn):
    fill_store(client, turn)
    fill_inventory(client, turn)


def read_both(client):
    return [read_store(client), read_inventory(client)]


def fill_all(client, turn):
    from examples.orders import Orders

    fill_both(client, turn)
    orders = client.proxy(Orders)
    orders.restock("größe", 10 * turn)
    orders.ship(orders.place("ada", {"größe": 2}), f"P-{turn}")
    orders.place(f"bob {turn}", {"größe": turn})


def read_all(client):
    from examples.orders import Orders

    orders = client.proxy(Orders)
    return [read_both(client), orders.in_stock("größe"), orders.unshipped()]


if __name__ == "__main__":
    kind, verb, *numbers = sys.argv[1:]
    with zraft.Client() as connected:
        sys.stdout.write(ascii(globals()[f"{verb}_{kind}"](connected, *map(int, numbers))))
