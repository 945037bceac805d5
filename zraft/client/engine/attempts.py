"""One attempt of a request: how late it may be made, its wire form, and its frame.

The timeout that the client sends to a node is a little shorter than its own (by a tenth, at most
100 ms), so that the node's "no leader in time" arrives before the deadline: that reply is a
definite outcome, and a timeout is not.
"""

from operator import attrgetter

from zraft.client.engine.pending import Inquiry, Node, Pending
from zraft.client.engine.read_confirmation import ReadConfirmation
from zraft.core.records import new_record
from zraft.protocol.client import FLAG_BITS, Consistency, Flag, Request
from zraft.protocol.wire import MAX_CLIENT_FRAME_BYTES
from zraft.transport.pacing import LARGE_BYTES, transfer_ms

MAX_FRAME_REQUESTS = 1000
MARGIN_MAX_MS = 100  # a node's timeout is shorter by this, or by a tenth if that is less
REQUEST_OVERHEAD_BYTES = 80  # at most, around a body in a frame

_LINEARIZABLE = int(Consistency.LINEARIZABLE)
_SPECIAL = FLAG_BITS & ~int(Flag.TURN)  # a read with one of these uses ReadIndex
_body_of = attrgetter("body")
_consistency_of = attrgetter("consistency")


def retry_cutoff_ms(pending: Pending) -> int:
    """Return the time after which a refused request is no longer retried.

    A node would have too little time to refuse it before the deadline, and a write that was
    certainly not applied would end as unknown. Reads have no such risk.
    """
    if not pending.is_write:
        return pending.deadline_ms
    timeout_ms = pending.deadline_ms - pending.submitted_ms
    return pending.deadline_ms - min(timeout_ms // 5, 2 * MARGIN_MAX_MS)


def inquire(
    confirmation: ReadConfirmation, node: Node, requests: list[Pending], now_ms: int
) -> Inquiry | None:
    """Return the inquiry of the reads among `requests`: it begins after all of them did."""
    if _LINEARIZABLE not in map(_consistency_of, requests):
        return None
    inquiry = None
    for pending in requests:
        if pending.consistency != _LINEARIZABLE:
            continue
        if pending.attempts or pending.flags & _SPECIAL or pending.target is not None:
            pending.inquiry = None
        else:
            pending.inquiry = inquiry = inquiry or confirmation.begin(node, now_ms)
    return inquiry


def wire_form(pending: Pending, now_ms: int) -> Request:
    """Return the current attempt of a request as it is sent."""
    left_ms = pending.deadline_ms - now_ms
    if left_ms >= 10 * MARGIN_MAX_MS:
        node_timeout_ms = left_ms - MARGIN_MAX_MS
    else:
        node_timeout_ms = max(1, left_ms - left_ms // 10)
    if pending.wait_ms:
        node_timeout_ms = max(1, min(node_timeout_ms, pending.wait_ends_ms - now_ms))
    elif pending.idle_ms and len(pending.body) >= LARGE_BYTES:
        node_timeout_ms += transfer_ms(len(pending.body))  # the node's cannot be extended later
    session_id, sequence = pending.name
    flags, ack_below, last_field = pending.flags, 0, pending.max_staleness_ms
    # Only the session's own client knows which results it needs, and what it has given up.
    if pending.is_write and (session := pending.session or pending.repeats_in):
        is_current = session is pending.session and session.session_id == session_id
        ack_below, last_field = session.ack_below() if is_current else 1, session.given_up
    if pending.inquiry is not None:
        flags, sequence = flags | pending.inquiry.flags, pending.inquiry.sequence
    fields = (
        pending.wire_id,
        session_id,
        sequence,
        ack_below,
        node_timeout_ms,
        pending.consistency,
        flags,
        pending.body,
        last_field,
    )
    return new_record(Request, fields)


def in_frames(requests: list[Request]) -> list[list[Request]]:
    """Split requests into frames that every node accepts; a larger request gets its own."""
    count = len(requests)
    if count == 1:
        return [requests]
    size_bytes = sum(map(len, map(_body_of, requests))) + count * REQUEST_OVERHEAD_BYTES
    if count <= MAX_FRAME_REQUESTS and size_bytes <= MAX_CLIENT_FRAME_BYTES:
        return [requests]
    frames: list[list[Request]] = []
    room_bytes = 0
    for request in requests:
        size_bytes = len(request.body) + REQUEST_OVERHEAD_BYTES
        if size_bytes > room_bytes or len(frames[-1]) == MAX_FRAME_REQUESTS:
            frames.append([])
            room_bytes = MAX_CLIENT_FRAME_BYTES
        frames[-1].append(request)
        room_bytes -= size_bytes
    return frames
