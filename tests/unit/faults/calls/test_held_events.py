"""What else a node sends to a client while a fault holds back the events of its watch."""

from types import SimpleNamespace

import pytest

from zraft import clock
from zraft.faults.calls.interceptor import BEHIND_MS, Interceptor
from zraft.faults.calls.kinds import OUTAGE_MS
from zraft.node import intercepting
from zraft.protocol.client import Code, Consistency, Flag, Reply, Request

EVENTS, KEEP_ALIVE = 1, 2  # ids of requests


@pytest.mark.parametrize(
    ("held_ms", "sent"), [(BEHIND_MS, [EVENTS, KEEP_ALIVE]), (OUTAGE_MS, [KEEP_ALIVE])]
)
def test_a_keep_alive_waits_for_a_compaction_but_not_for_an_outage(
    tmp_path, monkeypatch, held_ms, sent
):
    received, now_ms = [], 0
    sockets = SimpleNamespace(
        receive=lambda: [(b"client", requests)],
        take_replies=lambda: {b"client": replies},
        reply=lambda _, reply: received.append(reply.request_id),
        flush_replies=lambda: None,
    )
    node = intercepting.InterceptedClients(sockets, tmp_path, "n1", 1, is_kv=True)
    events = {EVENTS: [SimpleNamespace(type="put", key=b"a", revision=1)]}
    monkeypatch.setattr(intercepting, "changes_in", lambda reply: events.get(reply.request_id))
    monkeypatch.setattr(Interceptor, "reread", lambda _: True)
    monkeypatch.setattr(Interceptor, "on_events", lambda *_, **__: node.sleep(held_ms))
    monkeypatch.setattr(clock, "host_now_ms", lambda: now_ms)
    node.reread()

    flags = Flag.WAIT | Flag.KEEP_ALIVE
    requests = [Request(KEEP_ALIVE, 0, 0, 0, 200, Consistency.LINEARIZABLE, flags, b"")]
    replies = [Reply(number, Code.OK, 1, 0, 0, 1, b"") for number in (EVENTS, KEEP_ALIVE)]
    while now_ms < 1_000:
        node.receive()
        node.flush_replies()
        requests, replies, now_ms = [], [], now_ms + 10
    assert received == sent
