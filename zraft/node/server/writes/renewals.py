"""Merges clients' renewals of leases, so that all that arrive within 100 ms share an entry."""

from functools import lru_cache
from itertools import repeat

from zraft.core.model import Command
from zraft.core.state import FAR_MS
from zraft.machine.kv.commands import RENEW_ONE, Renew, decode_command
from zraft.machine.kv.leases import NEVER_MS, LeaseStore
from zraft.machine.kv.results import decode_renew_result, encode_result
from zraft.machine.replica import Replica
from zraft.node.server.requests.tickets import BODY, DONE, Ticket, TicketState
from zraft.protocol.client import Flag, Request

GATHER_MS = 100  # the minimum interval between two renewal entries
MAX_GATHERED = 4_000  # renewals per entry

_NOT_A_COMMAND = int(Flag.BARRIER | Flag.SESSION | Flag.USERS)  # operations on a Flag allocate


class RenewalBatcher:
    """Defers lease renewals for up to `GATHER_MS` and merges them into one command.

    `RequestRouter` owns their tickets, and its `Dispatcher` proposes the command.
    """

    def __init__(self, replica: Replica) -> None:
        self._machine = replica.machine if isinstance(replica.machine, LeaseStore) else None
        self._deferred: list[Ticket] = []
        self._merged_ms = 0  # when the last batch was merged

    def waiting(self) -> list[Ticket]:
        """Return the deferred tickets, including any that have timed out since."""
        return self._deferred

    def next_deadline_ms(self) -> int:
        """Return when the next batch is due."""
        return self._merged_ms + GATHER_MS if self._deferred else FAR_MS

    def is_renewal(self, request: Request) -> bool:
        """Return whether a write only renews a lease, so that it is safe to repeat."""
        return self._machine is not None and _is_renewal(request, self._machine)

    def may_defer(self, ticket: Ticket) -> bool:
        """Return False if no request of a batch is a renewal."""
        if self._machine is None or ticket.request.session:
            return False
        return any(map(bytes.startswith, map(BODY, ticket.requests), repeat(RENEW_ONE)))

    def defer(self, ticket: Ticket) -> bool:
        """Defer a write for the next batch if it is a renewal; return whether it is deferred."""
        machine = self._machine
        if machine is None or not _is_renewal(ticket.request, machine):
            return False
        if machine.next_expiry_ms() == NEVER_MS:
            return False
        ticket.state = TicketState.PARKED
        self._deferred.append(ticket)
        return True

    def take_batch(self, now_ms: int) -> list[Ticket] | None:
        """Remove and return the next batch, without timed-out tickets; None if none is due."""
        if not self._deferred or now_ms < self._merged_ms + GATHER_MS:
            return None
        tickets = [ticket for ticket in self._deferred if ticket.state is not DONE]
        self._deferred = tickets[MAX_GATHERED:]
        return tickets[:MAX_GATHERED]

    def merge(self, batch: list[Ticket], now_ms: int) -> Command:
        """Return the one command for a batch, and start the interval until the next batch."""
        assert self._machine is not None, "only a lease store has renewals"
        self._merged_ms = now_ms
        return Command(self._machine.merge_renewals([ticket.request.body for ticket in batch]))


def own_result(request: Request, merged: bytes) -> bytes:
    """Return the result that a renewal would have got alone, given that of its whole batch."""
    revision, expired = _decode_merged(merged)
    if not expired:
        return merged
    renewal = decode_command(request.body)
    assert isinstance(renewal, Renew), "only renewals are merged"
    return encode_result((revision, [lease for lease in renewal.leases if lease in expired]))


@lru_cache(maxsize=1)  # thousands of renewals may share it
def _decode_merged(merged: bytes) -> tuple[int, frozenset[int]]:
    result = decode_renew_result(merged)
    return result.revision, frozenset(result.over)


def _is_renewal(request: Request, machine: LeaseStore) -> bool:
    """Return whether a write can be merged. One in a session needs an entry of its own."""
    if request.session or request.flags & _NOT_A_COMMAND:
        return False
    return machine.is_renewal(request.body)
