"""Planted bugs in client-confirmed reads. Each breaks one rule of ADR 18.

`zraft.testing.planted_bugs.catalog` names them.
"""

from zraft.client.engine.pending import Inquiry, Node
from zraft.client.engine.read_confirmation import ReadConfirmation, Verdict
from zraft.core.model import Configuration
from zraft.core.state import RaftState
from zraft.node.server.reads.client_confirmed import ClientConfirmedReads
from zraft.node.server.requests.tracing import RequestTrace
from zraft.protocol.client import Request

_begin = ReadConfirmation.begin
_decide = ReadConfirmation.decide
_answer = ClientConfirmedReads._answer


def decide_by_any_answer(self: ReadConfirmation, now_ms: int) -> list[Verdict]:
    """Take every answer of a confirming voter for a yes, whatever term it names."""
    for inquiry in self.holding:
        if inquiry.followers and not inquiry.awaited:
            _, reply, _ = inquiry.held[0]
            inquiry.proven = reply.member_id, reply.term
    return _decide(self, now_ms)


def join_an_open_inquiry(self: ReadConfirmation, node: Node, now_ms: int) -> Inquiry:
    """Save a question if an earlier one is still on its way."""
    for inquiry in self._open.values():
        if inquiry.flags:
            inquiry.frames = ()
            return inquiry
    return _begin(self, node, now_ms)


def stable_at_once(st: RaftState) -> Configuration | None:
    """Count the new voters alone as soon as a change has begun."""
    if st.leadership is None or st.commit_index < st.leadership.noop_index:
        return None
    return st.configuration._replace(index=st.configurations.at(st.commit_index).index)


def answer_for_any_voters(
    self: ClientConfirmedReads,
    client: bytes,
    requests: list[Request],
    configuration: Configuration,
    trace: RequestTrace | None,
) -> list[Request]:
    """Answer without checking which voters the client will count."""
    named = configuration._replace(index=requests[0].sequence)
    return _answer(self, client, requests, named, trace)
