"""Prints the exact type of each common result and of its parts. The last release runs it too."""

import json
import sys
from enum import Enum

import zraft

CALLS = """
    kv.put("k", "1")
    kv.put("brief", "1", ttl=3600)
    kv.get("k")
    kv.get("missing")
    kv.entry("k")
    kv.incr("k")
    kv.cas("k", expect="2", set="3")
    kv.compare_and_set("k", expect="2", set="3")
    kv.scan("k")
    kv.count("k")
    next(kv.pages("k"))
    next(kv.watch("k", from_revision=2))
    kv.lease(kv.grant(3600).lease)
    kv.renew(kv.grant(3600).lease)
    kv.revoke(kv.grant(3600).lease)
    kv.leases()
    kv.delete("k")
    kv.delete_entry("brief")
    client.noop()
    client.once().kv.put("k", "1")
    client.cache("k").snapshot()
    lock.acquire()
    lock.token
    lock.holder()
    lock.check()
    lock.release()
    queue.put({"to": ["ada", 1.5]})
    queue.put("once", id="one")
    queue.size()
    consume()
    queue.counts()
    list(queue.jobs())
    client.queues()
    queue.cancel(queue.put("later", delay=3600))
    queue.purge()
    queue.work(id, burst=True)
    work_in_background()
"""


def types_in(value, path):
    kind = type(value)
    yield path, kind.__name__
    if kind.__module__.startswith("zraft") and not isinstance(value, Enum):
        for name in dir(value):
            if not name.startswith("_") and not callable(part := getattr(value, name)):
                yield from types_in(part, f"{path}.{name}")
    if isinstance(value, dict):
        value = [*value.items()]
    if isinstance(value, list | tuple):
        for number, item in enumerate(value):
            yield from types_in(item, f"{path}[{number}]")


def consume():
    with queue.consume(timeout=60) as job:
        return job.id, job.value, job.data


def work_in_background():
    with queue.work_in_background(id) as worker:
        return worker


if __name__ == "__main__":
    with zraft.Client(timeout=60) as client:
        kv, lock, queue = client.kv, client.lock("report"), client.queue("mail")
        lines = filter(None, map(str.strip, CALLS.splitlines()))
        found = dict(pair for line in lines for pair in types_in(eval(line), line))
        queue.put("for the commands")
    json.dump(found, sys.stdout)
