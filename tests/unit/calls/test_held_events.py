"""What else a node sends to a client while a fault holds back the events of its watch."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from zraft import clock
from zraft.calls.interceptor import BEHIND_MS, Interceptor
from zraft.calls.kinds import OUTAGE_MS
from zraft.node import intercepting
from zraft.protocol.client import Code, Consistency, Flag, Reply, Request

EVENTS, KEEP_ALIVE = 1, 2  # ids of requests


@pytest.mark.parametrize(
    ("held_ms", "sent"), [(BEHIND_MS, [EVENTS, KEEP_ALIVE]), (OUTAGE_MS, [KEEP_ALIVE])]
)
def test_a_keep_alive_waits_for_a_compaction_but_not_for_an_outage(
    tmp_path, monkeypatch, held_ms, sent
):
    sockets, now_ms = Mock(), 0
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
        sockets.receive.return_value = [(b"client", requests)]
        sockets.take_replies.return_value = {b"client": replies}
        node.receive()
        node.flush_replies()
        requests, replies, now_ms = [], [], now_ms + 10
    assert [call.args[1].request_id for call in sockets.reply.call_args_list] == sent
