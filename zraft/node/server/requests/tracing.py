"""The trace of clients' requests, and of their replies.

These hooks are on the hot path. They first check whether a line would be written, so that nothing
is built for one that would not, and use only values at hand.
"""

from collections.abc import Callable, Iterable
from itertools import repeat
from operator import attrgetter, is_not

from zraft.core.model import MemberId
from zraft.core.state import FAR_MS
from zraft.events.writer import Telemetry
from zraft.node.server.requests.tickets import DONE, PROPOSED, Ticket, TicketState
from zraft.protocol.client import Code, Flag, Reply
from zraft.protocol.request_ids import format_request_id

_REQUESTS, _STATE = attrgetter("requests"), attrgetter("state")
_KEEP_ALIVE = int(Flag.KEEP_ALIVE)
_NO_ERRORS = frozenset({int(Code.OK), int(Code.PART)})


class RequestTrace:
    """The `trace` hook of `RequestRouter`."""

    def __init__(
        self,
        telemetry: Telemetry,
        name_of: Callable[[MemberId], str],
        now_ms: Callable[[], int],
    ) -> None:
        self.reads = 0
        """How many reads were traced."""
        self._telemetry = telemetry
        self._name_of = name_of
        self._now_ms = now_ms

    def taken(self, tickets: Iterable[Ticket]) -> None:
        """Trace the state of each request that has no reply yet."""
        telemetry = self._telemetry
        if not telemetry.tracing:
            return
        waiting: list[Ticket] = []
        count = 0
        for whole in tickets:
            for ticket in whole.parts or (whole,):
                if ticket.state is not DONE:
                    waiting.append(ticket)
                    count += len(ticket.requests)
        if any(map(is_not, map(_STATE, waiting), repeat(PROPOSED))):
            self._count_waiting(waiting)
        if not waiting or not telemetry.takes("request.taken", count, is_routine=True):
            return
        singles = (single for ticket in waiting for single in ticket.singles())
        for position, ticket in enumerate(singles):
            if not telemetry.takes("request.taken", count - position, is_routine=True):
                return
            state = ticket.state
            self.reads += state is TicketState.READING
            telemetry.trace(
                "request.taken",
                request=ticket.shown_id,
                place=state.value,
                index=ticket.index if state is TicketState.PROPOSED else 0,
                peer=self._name_of(ticket.leader) if state is TicketState.FORWARDED else "",
            )

    def _count_waiting(self, tickets: list[Ticket]) -> None:
        """Trace how many requests of a batch were parked, and how many were forwarded."""
        # Renewals that wait for a shared entry are parked too, but not for a leader.
        if parked := sum(
            1
            for ticket in tickets
            if ticket.state is TicketState.PARKED and ticket.parked_ms < FAR_MS
        ):
            self._telemetry.trace("request.parked", requests=parked)
        forwarded = [ticket for ticket in tickets if ticket.state is TicketState.FORWARDED]
        if forwarded and self._telemetry.takes("request.forwarded", is_routine=True):
            count = sum(map(len, map(_REQUESTS, forwarded)))
            peer = self._name_of(forwarded[0].leader)  # a batch goes to one leader
            self._telemetry.trace("request.forwarded", requests=count, peer=peer)

    def answered(self, ticket: Ticket, code: int, index: int) -> None:
        """Trace this node's reply to a request."""
        if code not in _NO_ERRORS and self._telemetry.takes("request.rejected"):
            name = _code_name(code)
            self._telemetry.trace("request.rejected", code=name, request=ticket.shown_id)
        self.relayed(ticket, code, index)

    def answered_at_once(self, replies: list[Reply]) -> None:
        """Trace the replies to reads that had no ticket."""
        telemetry = self._telemetry
        for position, reply in enumerate(replies):
            if not telemetry.takes("request.answered", len(replies) - position, is_routine=True):
                return
            telemetry.trace(
                "request.answered",
                request=format_request_id(reply.request_id),
                index=reply.index,
                code=_code_name(reply.code),
                elapsed_ms=0,
            )

    def all_ok(self, ticket: Ticket, indices: Iterable[int]) -> None:
        """Trace that the requests of a batch were applied at these indices."""
        requests = ticket.requests
        for offset, index in enumerate(indices):
            if not self._telemetry.takes(
                "request.answered", len(requests) - offset, is_routine=True
            ):
                return
            self.relayed(ticket.part([requests[offset]], offset), Code.OK, index)

    def relayed(self, ticket: Ticket, code: int, index: int) -> None:
        """Trace a request's result and its entry's index, even if the outcome is undecided."""
        telemetry = self._telemetry
        is_watch = code == Code.PART or ticket.request.flags & _KEEP_ALIVE  # which goes on
        if not telemetry.takes("request.answered", is_routine=code in _NO_ERRORS and not is_watch):
            return
        fields: dict[str, object] = {
            "request": ticket.shown_id,
            "index": index or (ticket.index if ticket.term else 0),
            "code": _code_name(code),
            "elapsed_ms": self._now_ms() - ticket.taken_ms,
        }
        if is_watch:
            telemetry.repeat(("watch", code), (), "request.answered", fields.copy)
        else:
            telemetry.trace("request.answered", **fields)


def _code_name(code: int) -> str:
    """Return the name of a code; a newer leader may have one that this node does not know."""
    try:
        return Code(code).name
    except ValueError:
        return str(code)
