"""Checks each answer to a lease's renewal, above all an early one, against the applied log."""

from __future__ import annotations

from typing import TYPE_CHECKING

from zraft.core.model import EntryType
from zraft.machine.kv.commands import Renew, decode_command
from zraft.machine.kv.results import decode_early_ttls, decode_renew_result
from zraft.machine.kv.store import KV
from zraft.machine.objects.addressed import is_addressed
from zraft.machine.replica import Outcome, Replica
from zraft.protocol.client import Code, Reply
from zraft.protocol.entries import Entry
from zraft.testing.sim.checks.history import HistoryChecks
from zraft.testing.sim.env.long_entries import Chores
from zraft.testing.sim.trace import Violation

if TYPE_CHECKING:
    from zraft.testing.sim.checks.reads import ReadChecks
    from zraft.testing.sim.scene import Scene


class RenewalHistory(HistoryChecks):
    """Also applies each entry to a replica of its own, as soon as the entry is committed."""

    def __init__(self, scene: Scene, reads: ReadChecks) -> None:
        super().__init__(scene, reads)
        self._store = KV()
        self._replica = Replica(self._store, objects=[Chores])
        self._renewals: dict[int, tuple[Outcome, dict[int, int]]] = {}  # with TTLs; by index

    def on_committed(self, index: int, entry: Entry) -> None:
        """Apply the next committed entry, and keep the outcome of a renewal."""
        super().on_committed(index, entry)
        run = self._replica.start(index, [entry], lambda: 0, 0)
        while run is None:
            run = self._replica.resume()
        if entry.type != EntryType.COMMAND or is_addressed(entry.body):
            return
        if isinstance(renewal := decode_command(entry.body), Renew):
            leases = {lease_id: self._store.lease(lease_id) for lease_id in renewal.leases}
            ttls_ms = {lease_id: lease.ttl_ms for lease_id, lease in leases.items() if lease}
            self._renewals[index] = run.last, ttls_ms

    def _apply(self, index: int, body: bytes) -> object:
        return None if is_addressed(body) else super()._apply(index, body)

    def on_renewed(self, lease_id: int, reply: Reply) -> None:
        """Check a reply which says that a lease has been renewed."""
        what = f"{reply.member_id} renews lease {lease_id} at {reply.index}"
        if reply.index not in self._renewals:
            raise Violation(f"{what}, but no renewal is committed there")
        outcome, ttls_ms = self._renewals[reply.index]
        if outcome.code != Code.OK:
            raise Violation(f"{what}, but applying the log refuses that: {outcome.result!r}")
        applied = decode_renew_result(outcome.result)
        if lease_id in applied.over or lease_id not in ttls_ms:
            raise Violation(f"{what}, but applying the log does not confirm that")
        if decode_renew_result(reply.body).revision > applied.revision:
            raise Violation(f"{what}, with a later revision than {applied.revision}")
        if early_ttls_ms := decode_early_ttls(reply.body):
            self._reach("renewed_early")
            if early_ttls_ms != [ttls_ms[lease_id]]:
                raise Violation(f"{what} for {early_ttls_ms} ms, not {ttls_ms[lease_id]}")
