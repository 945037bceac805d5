"""A node's side of client-confirmed reads (ADR 18): what it answers without asking a peer.

    a question         any node says whom it follows, and in which term; a leader adds the voters
    a flagged read     a leader answers *unconfirmed*: the client gathers the proof that it led
    any read           a sole voter is that proof itself, but first applies the writes under way

A frame of these is answered as one, without tickets. If it arrives between a commit and its
application, it is deferred until the end of the iteration. All other requests, and reads for which
a condition fails, go the general way, which ignores `Flag.CLIENT_CONFIRMED` and uses ReadIndex. So
does a query of the user's code that has to wait for a time slice.

A node with an injected link fault does neither for gateways, or their reads would bypass the fault.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from zraft.core.model import Configuration
from zraft.core.records import new_record
from zraft.core.state import FAR_MS, RaftState
from zraft.machine.replica import Replica
from zraft.node.server.environment import Environment
from zraft.node.server.ports import RequestBatch
from zraft.node.server.requests.tracing import RequestTrace
from zraft.protocol.client import (
    EXEMPT,
    FLAG_BITS,
    USER_SHIFT,
    Code,
    Consistency,
    Flag,
    Reply,
    Request,
)
from zraft.protocol.voters import Voters, encode_voters

if TYPE_CHECKING:
    from zraft.node.server.hooks import RequestHooks

DEFER_MS = 2  # at most; a longer backlog is waited for with tickets, which have deadlines

_LINEARIZABLE, _QUESTION = int(Consistency.LINEARIZABLE), int(Consistency.QUESTION)
_OK, _UNCONFIRMED = int(Code.OK), int(Code.UNCONFIRMED)
_CLIENT_CONFIRMED = int(Flag.CLIENT_CONFIRMED)


def stable_configuration(st: RaftState) -> Configuration | None:
    """Return the configuration in which the first successor of this leader would be elected.

    None if this node does not lead, has not committed in its term, or is changing the members.
    """
    leadership, newest = st.leadership, st.configurations.newest
    if leadership is None or st.commit_index < leadership.noop_index:
        return None
    if newest.outgoing or newest.index > st.commit_index or st.me not in newest.voters:
        return None
    return newest


class ClientConfirmedReads:
    """Answers questions and client-confirmed reads, and returns all other requests."""

    def __init__(self, env: Environment, replica: Replica, hooks: RequestHooks | None) -> None:
        self.deferred: list[RequestBatch] = []
        self.due_ms = FAR_MS
        """When to call `give_up`."""
        self.stopping = False
        self.process_id = env.process_id
        """This process, as its testimonies name it: see `zraft.protocol.voters`."""
        self.links = env.links
        self._st = env.raft.state
        self._replies = env.replies
        self._max_bytes = env.limits.max_request_bytes  # a larger query is left to admission
        self._replica = replica
        self._queue = None if hooks is None else hooks.query_queue
        self._gate = None if hooks is None else hooks.gate
        self._left: list[RequestBatch] = []  # of those that were deferred

    def take(
        self, client: bytes, requests: list[Request], now_ms: int, trace: RequestTrace | None
    ) -> list[Request]:
        """Answer what can be answered of a frame, or defer it; return the other requests."""
        first, st = requests[0], self._st
        if self.links and self.links.active and client.startswith(EXEMPT):
            return self._decline(client, requests)
        if first.consistency == _QUESTION and len(requests) == 1:
            if first.body:
                return requests  # a follow-up
            self._replies.reply(client, self._testimony(first.request_id))
            return []
        configuration = stable_configuration(st)
        if configuration is None or self.stopping:
            return requests
        if self._gate is not None and self._gate.awaits_migration:
            return requests
        is_idle_alone = len(configuration.voters) == 1 and st.log.last_index == st.commit_index
        if first.flags & FLAG_BITS != _CLIENT_CONFIRMED and not is_idle_alone:
            return requests
        if self._is_current():
            return self._answer(client, requests, configuration, trace)
        if any(one.flags & FLAG_BITS != _CLIENT_CONFIRMED for one in requests):
            return requests  # writes must stay in order with those of later frames
        self.deferred.append(RequestBatch(client, requests))
        self.due_ms = min(self.due_ms, now_ms + DEFER_MS)
        return []

    def resume(self, trace: RequestTrace | None) -> None:
        """Answer the frames that were deferred, if everything is applied now."""
        configuration = stable_configuration(self._st)
        if configuration is None or not self._is_current():
            return
        batches, self.deferred = self.deferred, []
        for client, requests in batches:
            if others := self._answer(client, requests, configuration, trace):
                self._left.append(RequestBatch(client, others))
        self.due_ms = 0 if self._left else FAR_MS

    def give_up(self) -> list[RequestBatch]:
        """Return the reads that were deferred and not answered."""
        batches = self._left + self.deferred
        self._left, self.deferred, self.due_ms = [], [], FAR_MS
        return batches

    def _decline(self, client: bytes, requests: list[Request]) -> list[Request]:
        """Refuse a question; leave all else to the general way."""
        if requests[0].consistency != _QUESTION or requests[0].body:
            return requests
        reply = self._testimony(requests[0].request_id)
        self._replies.reply(client, reply._replace(code=Code.UNAVAILABLE, body=b"a link is faulty"))
        return requests[1:]

    def _is_current(self) -> bool:
        """Return whether the state reflects exactly what this node has committed."""
        replica = self._replica
        return replica.applied.index == self._st.commit_index and not replica.is_mid_entry

    def _answer(
        self,
        client: bytes,
        requests: list[Request],
        configuration: Configuration,
        trace: RequestTrace | None,
    ) -> list[Request]:
        st, query, max_bytes = self._st, self._replica.query, self._max_bytes
        me, term, index, named = st.me, st.term, st.commit_index, configuration.index
        is_alone = len(configuration.voters) == 1
        code = _OK if is_alone else _UNCONFIRMED
        queue = self._queue
        replies, others = [], []
        for request in requests:
            request_id, session, sequence, _, _, consistency, flags, body, _ = request
            is_read = consistency == _LINEARIZABLE and not session and len(body) <= max_bytes
            if is_read and flags > FLAG_BITS:
                is_read = not self._replica.guard.query_refusal(flags >> USER_SHIFT, body)
                flags &= FLAG_BITS
            if is_read and (
                (flags == _CLIENT_CONFIRMED and sequence == named) or (is_alone and not flags)
            ):
                if queue and body.startswith(queue.head) and queue.must_wait(request):
                    others.append(request)
                    continue
                refused, answer = query(body)
                if not refused:  # a refusal depends on the state too, so it needs ReadIndex
                    reply = new_record(Reply, (request_id, code, me, term, index, me, answer, 0, 0))
                    replies.append(reply)
                    continue
            others.append(request)
        if replies:
            self._replies.reply_all(client, replies)
        if trace is not None:
            trace.answered_at_once(replies)
        return others

    def _testimony(self, request_id: int) -> Reply:
        """Answer a question. The term need not be durable: that of any vote is no later."""
        st, code, body = self._st, _OK, b""
        if self.stopping:  # it waits until its clients have gone
            code, body = Code.NOT_LEADER, b"the node is stopping"
        elif st.leadership is not None and (stable := stable_configuration(st)) is not None:
            body = encode_voters(Voters(stable.index, frozenset(stable.voters)))
        fields = request_id, code, st.me, st.term, self.process_id, st.leader_id, body, 0, 0
        return new_record(Reply, fields)
