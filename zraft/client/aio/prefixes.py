"""The two steps of every recipe that waits: read the keys with a prefix, and wait for a change."""

from __future__ import annotations

from contextlib import suppress

from zraft import clock
from zraft.client.aio.kv import AsyncKvClient
from zraft.client.arguments import MAX_TIMEOUT_S, to_timeout_ms
from zraft.errors import Compacted
from zraft.machine.kv_results import KeyValue


def deadline_ms(timeout: float | None) -> int:
    """Return when a wait of `timeout` seconds ends; None waits for as long as it takes."""
    return clock.now_ms() + to_timeout_ms(MAX_TIMEOUT_S if timeout is None else timeout)


async def read_all(kv: AsyncKvClient, prefix: bytes) -> tuple[int, list[KeyValue]]:
    """Return a current revision, and the keys with a prefix as they were at that revision."""
    while True:
        page = await anext(kv.pages(prefix))
        if not page.more:
            return page.revision, page.items
        with suppress(Compacted):  # between two pages: begin again with a newer revision
            return page.revision, await kv.scan(prefix, revision=page.revision)


async def wait_for_change(kv: AsyncKvClient, prefix: bytes, *, after: int, until_ms: int) -> None:
    """Wait until a key with the prefix may have changed after a revision, or the time is up."""
    left_s = max(0, until_ms - clock.now_ms()) / 1000
    with suppress(Compacted):  # the caller reads the keys again anyway
        async for changes in kv.changes(prefix, from_revision=after + 1, within=left_s):
            if changes.events:
                return
