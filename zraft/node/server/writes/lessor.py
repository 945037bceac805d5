"""Lease expiry on the leader, and the store's other maintenance entries.

Every state change must be a log entry, including those that no client requests. `Lessor` proposes:

    retention  how much history the store keeps, from this node's configuration
    expiry     of the leases that have expired by the leader's log time
    ticks      empty entries that advance log time, at least once a second while a lease exists. A
               new leader resumes from the time of the last entry, so a lease outlives its TTL by at
               most that second, a long entry and an election. A new leader ticks sooner at first;
               otherwise log time would stand still while leaders change more than once a second
    advance    how many revisions to skip after the restore of a backup below level 7: the wall
               clock in units of 10 µs. A later restore of it thus starts above an earlier one

The state machine builds each command, and validates it again when it is applied.
"""

from collections.abc import Callable

from zraft.core.model import Command, EntryId, EntryType
from zraft.core.raft import Raft
from zraft.core.state import FAR_MS, Leadership
from zraft.machine.kv.commands import encode_advance
from zraft.machine.kv.history import JUST_RESTORED, Bounds
from zraft.machine.kv.leases import NEVER_MS, LeaseStore
from zraft.machine.levels import LEAP, REVISION_NS
from zraft.machine.replica import Replica

TICK_MS = 1000
FIRST_TICK_MS = 50
MAX_FURTHER_EXPIRIES = 10_000  # leases per round; equals the default limit of waiting requests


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
        # Each entry since the last round may have granted a lease. Expiry has to keep up with
        # that, but on a quiet cluster a backlog should not delay the few client writes.
        appended = self._raft.last_id.index - self._proposed.index
        most = min(max(0, appended), MAX_FURTHER_EXPIRIES)
        return [body, *machine.further_expiries(log_time_ms, most)]
