"""The loop behind `kv.watch` and `kv.changes`: one watch request after another."""

from collections.abc import AsyncIterator

from zraft import clock
from zraft.client.aio.caller import AsyncCaller
from zraft.client.aio.starting import started
from zraft.client.engine.nodes import WATCH_MS
from zraft.client.engine.timers import NEVER_MS
from zraft.client.values.arguments import to_timeout_ms
from zraft.client.values.results import store_result
from zraft.client.values.watches import WatchPosition
from zraft.errors import Busy, Unavailable
from zraft.machine.kv.results import ChangesResult, decode_changes_result
from zraft.protocol.client import Consistency

GRACE_MS = 1000  # after the end of a watch, for the answer that confirms it
RETRY_MS = 250  # a request to a single node may fail immediately


def follow_changes(
    caller: AsyncCaller,
    position: WatchPosition,
    *,
    within: float | None,
    timeout: float | None,
    at: str | None,
    keep_waiting: bool,
    progress: bool = True,
) -> AsyncIterator[ChangesResult]:
    """Yield the changes after a position. Arguments and errors are those of `kv.changes`.

    Without `progress`, an idle watch yields seldom, and so costs nothing.
    """
    changes = _follow(caller, position, within, timeout, at, keep_waiting, progress)
    changes = changes if position.waits else started(changes)
    return (result async for result in changes if result is not None)


async def _follow(
    caller: AsyncCaller,
    position: WatchPosition,
    within: float | None,
    timeout: float | None,
    at: str | None,
    keep_waiting: bool,
    progress: bool,
) -> AsyncIterator[ChangesResult | None]:
    """Also yield None after each attempt in vain, so that an outage cannot hang `started`."""
    ends_ms = NEVER_MS if within is None else clock.now_ms() + to_timeout_ms(within)
    timeout_ms = to_timeout_ms(caller.timeout if timeout is None else timeout)
    is_first = True
    while (left_ms := max(0, ends_ms - clock.now_ms())) or is_first:
        wait_ms = min(left_ms, WATCH_MS) if position.waits else 0
        timeout_s = min(timeout_ms, left_ms - wait_ms + GRACE_MS) / 1000
        request = position.question()
        try:
            # Many callers want only the next change, so the first request asks for one answer.
            if is_first or not position.waits:
                is_first, is_start = False, not position.waits
                answer = await caller.call(
                    request, Consistency.LINEARIZABLE, timeout=timeout_s, at=at, wait_ms=wait_ms
                )
                answered_ms = clock.now_ms()
                yield position.take(store_result(decode_changes_result, answer))
                if is_start:  # the program's loop begins only now, and `within` is its time
                    is_first, ends_ms = True, ends_ms + clock.now_ms() - answered_ms
                continue
            wait_ms = max(wait_ms, left_ms - timeout_ms)  # its timeout must end with the watch
            answers = caller.subscribe(
                request, wait_ms=wait_ms, timeout=timeout_s, at=at, progress=progress
            )
            async for answer in answers:
                yield position.take(store_result(decode_changes_result, answer))
        except Unavailable, Busy:
            if not keep_waiting:
                raise
            yield None
            await caller.sleep(min(RETRY_MS, max(0, ends_ms - clock.now_ms())) / 1000)
