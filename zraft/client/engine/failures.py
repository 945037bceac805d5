"""What the client knows about a request that fails. `outcomes` words the error."""

from zraft.client.engine import outcomes
from zraft.client.engine.attempts import MARGIN_MAX_MS
from zraft.client.engine.nodes import SMALL_BYTES, NodeTable
from zraft.client.engine.pending import Pending
from zraft.errors import ZraftError
from zraft.protocol.request_ids import NO_WRITE_ID

OUTDATED_HANG_UPS = 2  # a node that dies during a handshake causes one


def context_of(pending: Pending, nodes: NodeTable) -> outcomes.RequestContext:
    """Return the facts that every error of a request states."""
    return outcomes.RequestContext(
        is_write=pending.is_write,
        request_id=pending.shown_id,
        leader_hint=None if nodes.leader is None else nodes.leader.name,
        named=pending.name != NO_WRITE_ID,
        unsure=pending.maybe_applied,
        body=pending.body,
    )


def timed_out(
    pending: Pending, nodes: NodeTable, now_ms: int, opening: Pending | None = None
) -> ZraftError:
    """Return the error for a request that has timed out. `opening` would open its session."""
    if nodes.is_replaced:
        was_sent = pending.maybe_applied or (pending.is_write and pending.node is not None)
        return outcomes.replaced(context_of(pending, nodes), maybe_applied=was_sent)
    case, node = context_of(pending, nodes), pending.node
    waited_ms = now_ms - pending.submitted_ms
    if node is not None:
        sent_ms_ago = now_ms - pending.sent_ms
        if pending.is_write:
            is_large = len(pending.body) > SMALL_BYTES
            return outcomes.unknown_by_time(case, node.name, sent_ms_ago, is_large=is_large)
        if pending.refusal is None or sent_ms_ago > MARGIN_MAX_MS:  # else it had hardly any time
            return outcomes.not_read(case, node.name, sent_ms_ago)
    if pending.refusal is not None:
        return outcomes.refused(case, *pending.refusal)
    if pending.attempts:  # its nodes were lost, one after the other
        return outcomes.not_read(case, None, waited_ms)
    if opening is not None and opening.attempts:
        return outcomes.no_session(case, str(timed_out(opening, nodes, now_ms).why))
    tried = nodes.ring if pending.target is None else [pending.target]
    states = ", ".join(f"{node.name} {node.condition}" for node in tried)
    if any(node.hang_ups >= OUTDATED_HANG_UPS for node in tried):
        return outcomes.outdated(case, waited_ms, states)
    return outcomes.not_reached(case, waited_ms, states)
