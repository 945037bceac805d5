"""A reference replica that records every change to the keys of `StoreClient`.

It applies the committed log directly, so no fault affects it. The checker needs its events for
transactions whose outcome is unknown; it replays acknowledged ones on its own model.
"""

from contextlib import suppress

from zraft.machine.base import CommandError, Ctx
from zraft.machine.kv.commands import Watch, encode_watch, prefix_end
from zraft.machine.kv.results import decode_changes_result
from zraft.machine.kv.store import KV
from zraft.machine.levels import NEWEST
from zraft.protocol.entries import Entry
from zraft.testing.checker.store_history import Item, WatchResponse
from zraft.testing.kv_workload import PREFIX, item_of
from zraft.testing.sim.env.scheduler import Scheduler


class ReferenceStore:
    """Applies committed commands to a private store and records the resulting watch events."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._store = KV()
        self._store.level = NEWEST.number  # watches need level 4
        self._through = self._store.revision
        self._lines: list[WatchResponse] = []

    def on_command(self, index: int, entry: Entry) -> None:
        """Run the next command."""
        store, ctx = self._store, Ctx(index, entry.term, entry.log_time_ms)
        before = store.revision
        with suppress(CommandError):
            store.apply(ctx, entry.body)
        if store.revision > before:
            start = PREFIX.encode()
            query = encode_watch(Watch(start, prefix_end(start), before))
            changes = decode_changes_result(store.query(ctx, query))
            if changes.events:
                self._record([item_of(event) for event in changes.events])

    def _record(self, events: list[Item]) -> None:
        now_ns = self._scheduler.now_us * 1000
        revision = self._store.revision
        self._lines.append(
            WatchResponse(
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

    def lines(self) -> list[WatchResponse]:
        """Return the watch responses recorded so far."""
        self._record([])
        return self._lines
