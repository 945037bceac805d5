"""What a leader writes into the log by itself, because the state machine asks for it.

Everything that changes the state has to be an entry, also what no client wants:

    bounds   how much past the store keeps, as this node's configuration says
    ends     leases that are over by the leader's log time
    ticks    log time itself, at least once a second while a lease waits for it: a new leader counts
             on from the last entry, so that no lease lasts more than that second and an election
             longer than it should. A new leader ticks sooner, or time would stand still while
             leaders change more than once a second
    advance  after a restore, how many revisions to skip: the wall clock, in steps of 10 µs. So a
             later restore of the same backup begins above all that an earlier one has given out

The machine names the command, and checks it again when it is applied.
"""

from __future__ import annotations

from zraft import clock
from zraft.core.model import Command, EntryId, EntryType
from zraft.core.raft import Raft
from zraft.core.state import FAR_MS, Leadership
from zraft.machine.kv.commands import encode_advance
from zraft.machine.kv.history import Bounds
from zraft.machine.kv.leases import NEVER_MS
from zraft.machine.kv.store import KV
from zraft.machine.levels import Tended
from zraft.machine.replica import Replica

TICK_MS = 1000
FIRST_TICK_MS = 50
MAX_FURTHER_EXPIRIES = 10_000  # leases; as many as requests may wait
REVISION_NS = 10_000  # no cluster sustains 100,000 revisions a second


class Upkeep:
    """Proposes the entries that the state machine needs from its leader. One per `Server`."""

    def __init__(self, raft: Raft, replica: Replica, bounds: Bounds) -> None:
        self._raft = raft
        self._replica = replica
        self._machine = replica.machine if isinstance(replica.machine, Tended) else None
        self.bounds = bounds
        """What this node's configuration says about the size of the store."""
        self._proposed = EntryId(0, 0)  # its last entry

    def _can_propose(self) -> bool:
        """Return whether this node leads, and its state is that of its whole log."""
        raft, applied = self._raft, self._replica.applied
        return (
            raft.state.leadership is not None
            and raft.takes_proposals
            and raft.can_serve_reads
            and applied.term == raft.term
            and not self._awaits_own_entry()
        )

    def _awaits_own_entry(self) -> bool:
        """Return whether its last entry is on its way. One of an earlier term may be lost."""
        proposed = self._proposed
        return proposed.term == self._raft.term and proposed.index > self._replica.applied.index

    def _next_tick_ms(self, leadership: Leadership) -> int:
        """Return the log time of the next tick. The gaps double from the start of a term."""
        last_ms = self._replica.applied.log_time_ms
        led_ms = last_ms - leadership.log_time_base_ms
        return last_ms + min(TICK_MS, max(FIRST_TICK_MS, led_ms))

    def next_deadline_ms(self) -> int:
        """Return when a lease is over, or the next tick is due."""
        leadership = self._raft.state.leadership
        if self._machine is None or leadership is None or not self._can_propose():
            return FAR_MS
        ends_ms = self._machine.next_end_ms()
        if ends_ms == NEVER_MS:
            return FAR_MS
        log_time_ms = min(ends_ms, self._next_tick_ms(leadership))
        return leadership.started_ms + max(0, log_time_ms - leadership.log_time_base_ms)

    def on_flush(self, now_ms: int) -> None:
        """Propose what the machine needs now, if this node leads."""
        machine, leadership = self._machine, self._raft.state.leadership
        if machine is None or leadership is None or not self._can_propose():
            return
        log_time_ms = self._raft.log_time_ms(now_ms)
        commands = [Command(body) for body in self._duties(machine, log_time_ms)]
        has_leases = machine.next_end_ms() != NEVER_MS
        if not commands and has_leases and log_time_ms >= self._next_tick_ms(leadership):
            commands = [Command(b"", EntryType.BARRIER)]
        if commands:
            first = self._raft.propose(commands, now_ms=now_ms)
            assert first is not None, "it takes proposals"
            self._proposed = first._replace(index=first.index + len(commands) - 1)

    def _duties(self, machine: Tended, log_time_ms: int) -> list[bytes]:
        """Return the commands that the machine needs now."""
        if isinstance(machine, KV) and machine.awaits_advance:
            return [encode_advance(clock.wall_time_ns() // REVISION_NS)]
        body = machine.duty(log_time_ms, self.bounds)
        if body is None:
            return []
        if not isinstance(machine, KV):
            return [body]
        # Each entry since the last round may have begun a lease. Expiry has to keep pace with
        # that, but on a quiet cluster a backlog should not delay the few writes that there are.
        appended = self._raft.last_id.index - self._proposed.index
        most = min(max(0, appended), MAX_FURTHER_EXPIRIES)
        return [body, *machine.further_expiries(log_time_ms, most)]
