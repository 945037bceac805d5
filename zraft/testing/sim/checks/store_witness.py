"""What the log does to the keys of `StoreClient`, from a store that nobody can cut off.

It runs what is committed, as every replica does, and hears of each change. The judge needs that for
transactions whose outcome is unknown. Those that were answered it runs on a model of its own.
"""

from __future__ import annotations

from contextlib import suppress

from zraft.machine.base import CommandError, Ctx
from zraft.machine.kv.commands import Watch, encode_watch, prefix_end
from zraft.machine.kv.results import decode_changes_result
from zraft.machine.kv.store import KV
from zraft.machine.levels import NEWEST
from zraft.protocol.entries import Entry
from zraft.testing.checker.store_history import Heard, Item
from zraft.testing.kv_workload import PREFIX, item_of
from zraft.testing.sim.env.scheduler import Agenda


class StoreWitness:
    """See the module."""

    def __init__(self, agenda: Agenda) -> None:
        self._agenda = agenda
        self._store = KV()
        self._store.level = NEWEST.number  # below level 4 nobody hears of anything
        self._through = self._store.revision
        self._lines: list[Heard] = []

    def on_command(self, index: int, entry: Entry) -> None:
        """Run the next command."""
        store, ctx = self._store, Ctx(index, entry.term, entry.log_time_ms)
        before = store.revision
        with suppress(CommandError):
            store.apply(ctx, entry.body)
        if store.revision > before:
            start = PREFIX.encode()
            question = encode_watch(Watch(start, prefix_end(start), before))
            told = decode_changes_result(store.query(ctx, question))
            if told.events:
                self._hear([item_of(event) for event in told.events])

    def _hear(self, events: list[Item]) -> None:
        now_ns = self._agenda.now_us * 1000
        revision = self._store.revision
        self._lines.append(
            Heard(
                process="log",
                prefix=PREFIX,
                after=self._through,
                through=revision,
                newest=revision,
                events=events,
                invoke_ns=now_ns,
                return_ns=now_ns,
            )
        )
        self._through = revision

    def lines(self) -> list[Heard]:
        """Return what it heard until now."""
        self._hear([])
        return self._lines
