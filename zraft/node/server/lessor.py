"""Lease expiry and renewal on the leader, and the store's other maintenance entries.

Every state change must be a log entry, including those that no client requests. `Lessor` proposes:

    retention  how much history the store keeps, from this node's configuration
    expiry     of the leases that have expired by the leader's log time
    ticks      empty entries that advance log time, at least once a second while a lease exists. A
               new leader resumes from the time of the last entry, so a lease outlives its TTL by at
               most that second plus an election. A new leader ticks sooner at first; otherwise log
               time would stand still while leaders change more than once a second
    advance    how many revisions to skip after the restore of a backup below level 7: the wall
               clock in units of 10 µs. A later restore of it thus starts above an earlier one

The state machine builds each command, and validates it again when it is applied.

`RenewalBatcher` merges clients' renewals, so that all that arrive within 100 ms share an entry.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from itertools import repeat

from zraft.core.model import Command, EntryId, EntryType
from zraft.core.raft import Raft
from zraft.core.state import FAR_MS, Leadership
from zraft.machine.kv.commands import RENEW_ONE, Renew, decode_command, encode_advance
from zraft.machine.kv.history import JUST_RESTORED, Bounds
from zraft.machine.kv.leases import NEVER_MS, LeaseStore
from zraft.machine.kv.results import decode_renew_result, encode_result
from zraft.machine.levels import LEAP, REVISION_NS
from zraft.machine.replica import Replica
from zraft.node.server.tickets import BODY, DONE, Ticket, TicketState
from zraft.protocol.client import Flag, Request

TICK_MS = 1000
FIRST_TICK_MS = 50
MAX_FURTHER_EXPIRIES = 10_000  # leases per round; equals the default limit of waiting requests
GATHER_MS = 100  # the minimum interval between two renewal entries
MAX_GATHERED = 4_000  # renewals per entry

_NOT_A_COMMAND = int(Flag.BARRIER | Flag.SESSION | Flag.USERS)  # operations on a Flag allocate


class Lessor:
    """Proposes lease expiries and other maintenance entries while this node is the leader."""

    def __init__(
        self, raft: Raft, replica: Replica, bounds: Bounds, wall_time_ns: Callable[[], int]
    ) -> None:
        self._raft = raft
        self._replica = replica
        self._machine = replica.machine if isinstance(replica.machine, LeaseStore) else None
        self._wall_time_ns = wall_time_ns
        self.bounds = bounds
        """The store's retention and size limits, from this node's configuration."""
        self._proposed = EntryId(0, 0)  # the last entry proposed here

    def _can_propose(self) -> bool:
        """Return whether this node is a leader whose applied state is current enough to act on."""
        raft, applied = self._raft, self._replica.applied
        return (
            raft.state.leadership is not None
            and raft.takes_proposals
            and raft.can_serve_reads
            and applied.term == raft.term
            and not self._awaits_own_entry()
        )

    def _awaits_own_entry(self) -> bool:
        """Return whether the last proposal is pending. One from an earlier term may be lost."""
        proposed = self._proposed
        return proposed.term == self._raft.term and proposed.index > self._replica.applied.index

    def _next_tick_ms(self, leadership: Leadership) -> int:
        """Return the log time of the next tick. The gaps double from the start of a term."""
        last_ms = self._replica.applied.log_time_ms
        led_ms = last_ms - leadership.log_time_base_ms
        return last_ms + min(TICK_MS, max(FIRST_TICK_MS, led_ms))

    def next_deadline_ms(self) -> int:
        """Return when the next lease expires or the next tick is due."""
        leadership = self._raft.state.leadership
        if self._machine is None or leadership is None:
            return FAR_MS
        expiry_ms = self._machine.next_expiry_ms()
        if expiry_ms == NEVER_MS or not self._can_propose():
            return FAR_MS
        log_time_ms = min(expiry_ms, self._next_tick_ms(leadership))
        return leadership.started_ms + max(0, log_time_ms - leadership.log_time_base_ms)

    def on_flush(self, now_ms: int) -> None:
        """Propose the maintenance commands that are due, if this node is the leader."""
        machine, leadership = self._machine, self._raft.state.leadership
        if machine is None or leadership is None or not self._can_propose():
            return
        log_time_ms = self._raft.log_time_ms(now_ms)
        commands = [Command(body) for body in self._due_commands(machine, log_time_ms)]
        has_leases = machine.next_expiry_ms() != NEVER_MS
        if not commands and has_leases and log_time_ms >= self._next_tick_ms(leadership):
            commands = [Command(b"", EntryType.BARRIER)]
        if commands:
            first = self._raft.propose(commands, now_ms=now_ms)
            assert first is not None, "it takes proposals"
            self._proposed = first._replace(index=first.index + len(commands) - 1)

    def _due_commands(self, machine: LeaseStore, log_time_ms: int) -> list[bytes]:
        """Return the maintenance commands that are due at this log time."""
        # Later on, writes may reach such a revision by themselves.
        if machine.awaits_advance and self._replica.applied.index % LEAP < JUST_RESTORED:
            return [encode_advance(self._wall_time_ns() // REVISION_NS)]
        body = machine.maintenance_command(log_time_ms, self.bounds)
        if body is None:
            return []
        # Each entry since the last round may have granted a lease. Expiry has to keep pace with
        # that, but on a quiet cluster a backlog should not delay the few client writes.
        appended = self._raft.last_id.index - self._proposed.index
        most = min(max(0, appended), MAX_FURTHER_EXPIRIES)
        return [body, *machine.further_expiries(log_time_ms, most)]


class RenewalBatcher:
    """Holds lease renewals for up to `GATHER_MS` and merges them into one command.

    `RequestRouter` owns their tickets, and its `Dispatcher` proposes the command.
    """

    def __init__(self, replica: Replica) -> None:
        self._machine = replica.machine if isinstance(replica.machine, LeaseStore) else None
        self._held: list[Ticket] = []
        self._merged_ms = 0  # when the last batch was merged

    def waiting(self) -> list[Ticket]:
        """Return the held tickets, including any that have timed out since."""
        return self._held

    def next_deadline_ms(self) -> int:
        """Return when the next batch is due."""
        return self._merged_ms + GATHER_MS if self._held else FAR_MS

    def is_renewal(self, request: Request) -> bool:
        """Return whether a write only renews a lease, so that it is safe to repeat."""
        return self._machine is not None and _is_renewal(request, self._machine)

    def may_hold(self, ticket: Ticket) -> bool:
        """Return False if no request of a run is a renewal."""
        if self._machine is None or ticket.request.session:
            return False
        return any(map(bytes.startswith, map(BODY, ticket.requests), repeat(RENEW_ONE)))

    def hold(self, ticket: Ticket) -> bool:
        """Hold a write for the next batch if it is a renewal; return whether it is held."""
        machine = self._machine
        if machine is None or not _is_renewal(ticket.request, machine):
            return False
        if machine.next_expiry_ms() == NEVER_MS:
            return False
        ticket.state = TicketState.PARKED
        self._held.append(ticket)
        return True

    def take_batch(self, now_ms: int) -> list[Ticket] | None:
        """Remove and return the next batch, without timed-out tickets; None if none is due."""
        if not self._held or now_ms < self._merged_ms + GATHER_MS:
            return None
        tickets = [ticket for ticket in self._held if ticket.state is not DONE]
        self._held = tickets[MAX_GATHERED:]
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
