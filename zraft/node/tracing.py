"""Write messages between peers, and the requests of clients, to the trace stream.

These hooks are on the hot path. They ask first whether a line is wanted, so that nothing is built
for one that is not, and use only values at hand.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

from zraft.api import Code
from zraft.core.messages import Message, facts
from zraft.core.model import MemberId
from zraft.node.tickets import DONE, Place, Ticket
from zraft.telemetry import Telemetry
from zraft.transport.reports import Direction, Frame

EVENTS: Mapping[Direction, str] = {
    "sent": "rpc.sent",
    "received": "rpc.received",
    "dropped": "rpc.dropped",
}


class PeerTrace:
    """The `trace` hook of `PeerSockets`."""

    def __init__(self, telemetry: Telemetry, name_of: Callable[[MemberId], str]) -> None:
        self._telemetry = telemetry
        self._name_of = name_of

    def takes(self, direction: Direction) -> bool:
        """Return whether a line about a frame would be written now."""
        return self._telemetry.takes(EVENTS[direction])

    def __call__(self, direction: Direction, message: Message | None, frame: Frame) -> None:
        """Write one line about one frame."""
        told: dict[str, object] = {
            "peer": self._name_of(frame.peer),
            "epoch": frame.epoch,
            "frame_seq": frame.seq,
        }
        if message is None:
            told |= {"kind": frame.kind, "message_term": frame.term}
        else:
            told |= facts(message)
        if direction == "dropped":
            self._telemetry.trace("rpc.dropped", reason=frame.reason, **told)
        elif direction == "sent":
            self._telemetry.trace("rpc.sent", bytes=frame.size_bytes, **told)
        else:
            self._telemetry.trace("rpc.received", bytes=frame.size_bytes, **told)


class RequestTrace:
    """The `trace` hook of `Routing`."""

    def __init__(
        self,
        telemetry: Telemetry,
        name_of: Callable[[MemberId], str],
        now_ms: Callable[[], int],
    ) -> None:
        self._telemetry = telemetry
        self._name_of = name_of
        self._now_ms = now_ms

    def taken(self, tickets: Iterable[Ticket]) -> None:
        """Write where each request waits that is not answered yet."""
        telemetry = self._telemetry
        if not telemetry.tracing:
            return
        waiting = [ticket for ticket in tickets if ticket.place is not DONE]
        for position, ticket in enumerate(waiting):
            if not telemetry.takes("request.taken", len(waiting) - position):
                return
            place = ticket.place
            telemetry.trace(
                "request.taken",
                request=ticket.shown_id,
                place=place.value,
                index=ticket.key if place is Place.PROPOSED else 0,
                peer=self._name_of(ticket.leader) if place is Place.FORWARDED else "",
            )

    def answered(self, ticket: Ticket, code: int, index: int) -> None:
        """Write how a request ended, and which entry it was, even if that is undecided."""
        telemetry = self._telemetry
        if not telemetry.takes("request.answered"):
            return
        telemetry.trace(
            "request.answered",
            request=ticket.shown_id,
            index=index or (ticket.key if ticket.term else 0),
            code=_code_name(code),
            elapsed_ms=self._now_ms() - ticket.taken_ms,
        )


def _code_name(code: int) -> str:
    """Return the name of a code; a newer leader may have one that this node does not know."""
    try:
        return Code(code).name
    except ValueError:
        return str(code)
