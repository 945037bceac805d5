"""Frames of several writes for a `ServerBench`, and a leader that loses a part of one."""

from tests.support.server_bench import ServerBench
from zraft.core.messages import AppendEntries
from zraft.machine.kv.commands import encode_put
from zraft.protocol.client import Consistency, Request

FIRST_ID = 1000  # past those of `ServerBench.request`


def write(request_id, body=None, *, named=(0, 0, 0), deadline_ms=5000):
    body = encode_put(b"k%d" % request_id, b"v") if body is None else body
    return Request(request_id, *named, deadline_ms, Consistency.WRITE, 0, body)


def send(bench, node, requests):
    bench.servers[node].on_requests(b"client", requests, now_ms=bench.now_ms)


def codes_of(bench, requests):
    return [bench.only_answer(request.request_id).code for request in requests]


def lose_the_end_of_a_run():
    """Return the codes of five writes of which only two reach the next leader."""
    bench = ServerBench(3)
    bench.run_for(1000)
    old = bench.leader()
    requests = [write(FIRST_ID + number) for number in range(5)]
    send(bench, old, requests)
    bench.servers[old].flush(now_ms=bench.now_ms)
    appends, bench.network, bench.cut = bench.network, [], {old}
    for append in appends:
        if type(append) is AppendEntries:
            first_index, terms, payloads = append.entries
            part = append.entries._make((first_index, terms[:2], payloads[:2]))
            bench.servers[append.dst].on_message(append._replace(entries=part), now_ms=bench.now_ms)
    bench.run_for(1500)
    send(bench, bench.leader(), [write(FIRST_ID + number) for number in range(5, 10)])
    bench.cut = set()
    bench.run_for(1500)
    return codes_of(bench, requests)
