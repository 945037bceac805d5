"""Watched queries: the loop behind `client.watch` and `client.watch_query`.

Each request is a linearizable read, and none is sent until the program asks for the next value.
So values never go back, and nothing is buffered for a program that is slow or has left the loop.
"""

from collections.abc import AsyncIterator, Callable
from functools import wraps
from typing import Any

from zraft import clock
from zraft.advice import suggest
from zraft.client.aio.proxies import request_for
from zraft.client.aio.stopping import stoppable
from zraft.client.aio.watching import GRACE_MS, RETRY_MS
from zraft.client.engine.nodes import WATCH_MS
from zraft.client.engine.reasons import (
    Reason,
    reason_of,
    refusal_of,
)
from zraft.client.engine.timers import NEVER_MS
from zraft.client.values.arguments import WatchOptions, to_timeout_ms
from zraft.client.values.pickling import PickleGuard, guarded
from zraft.errors import Busy, InvalidCommand, RequestError, Unavailable, Unsupported
from zraft.machine.objects.calls import decode_result, encode_call
from zraft.machine.objects.classes import AnyMethod, Replicated, newest_methods
from zraft.protocol.client import Consistency, Flag
from zraft.protocol.entries import pack
from zraft.protocol.watched_queries import WatchedQuery, decode_query_news
lazy from zraft.client.aio.requests import AsyncBaseClient


class AsyncWatcher:
    """The queries of a replicated class. Calling one returns an iterator over its values."""

    def __init__(self, client: AsyncBaseClient, kind: object, options: WatchOptions) -> None:
        if not (isinstance(kind, type) and issubclass(kind, Replicated)):
            raise TypeError(
                f"client.watch needs a subclass of zraft.Replicated, not {kind!r}; "
                "client.kv.watch watches keys, and client.watch_query a StateMachine"
            )
        check_options(options)
        vars(self)["__pickle_guard__"] = PickleGuard(f"a watcher of {kind.__name__}")
        vars(self)["__wrapped__"] = kind
        for name, method in newest_methods(kind).items():
            if not method.writes:
                vars(self)[name] = _watching(client, kind, method, options)

    def __repr__(self) -> str:
        return f"<watcher of {self.__wrapped__.__name__}>"

    def __getattr__(self, name: str) -> Any:
        raise AttributeError(f"{name} is not a query; only those can be watched")


def check_options(options: WatchOptions) -> None:
    """Refuse wrong options at the call, and not only when the loop begins."""
    if unknown := options.keys() - WatchOptions.__optional_keys__:
        raise TypeError(f"a watch has no option {min(unknown)}")
    for seconds in (options.get("within"), options.get("timeout")):
        if seconds is not None:
            to_timeout_ms(seconds)


def _watching(
    client: AsyncBaseClient, kind: type, method: AnyMethod, options: WatchOptions
) -> Callable[..., AsyncIterator[Any]]:
    @stoppable
    async def values(query: bytes) -> AsyncIterator[Any]:
        async for result in follow_query(client, query, kind, **options):
            try:
                value = decode_result(kind, method, result)
            except Unsupported as error:
                client._found.complete_advice(error)
                raise
            yield value

    @wraps(method.function)
    def watch(*args: object, **kwargs: object) -> AsyncIterator[Any]:
        return values(encode_call(kind, method, *args, **kwargs))

    vars(watch)["__signature__"] = method.signature.python
    return guarded(watch)


async def follow_query(
    client: AsyncBaseClient,
    query: bytes,
    kind: type | None = None,
    *,
    within: float | None = None,
    timeout: float | None = None,
    at: str | None = None,
    keep_waiting: bool = False,
) -> AsyncIterator[bytes]:
    """Yield a query's result, and each later one that differs; see `AsyncBaseClient.watch`.

    With a `kind`, the query is a call to that class.
    """
    ends_ms = NEVER_MS if within is None else clock.now_ms() + to_timeout_ms(within)
    timeout_ms = to_timeout_ms(client.timeout if timeout is None else timeout)
    seen = b""
    while (left_ms := max(0, ends_ms - clock.now_ms())) or not seen:
        wait_ms = min(left_ms, WATCH_MS) if seen else WATCH_MS
        # As with any read, the first value may take the whole timeout, however short `within` is.
        is_bounded = bool(seen) or keep_waiting
        limit_ms = max(0, left_ms - wait_ms) + GRACE_MS if is_bounded else timeout_ms
        timeout_s = min(timeout_ms, limit_ms) / 1000
        try:
            request = query
            if kind is not None:
                request = await request_for(client.once(), kind, query, timeout=timeout_s, at=at)
            answer = await client.call(
                pack(WatchedQuery(request, seen)),
                Consistency.LINEARIZABLE,
                flags=Flag.QUERY,
                timeout=timeout_s,
                at=at,
                wait_ms=wait_ms,
            )
        except InvalidCommand as refusal:
            raise _explained(refusal) from None
        except Unavailable, Busy:
            if not keep_waiting or client.is_closed:
                raise
            if clock.now_ms() >= ends_ms:
                return
            await client.sleep(RETRY_MS / 1000)
            continue
        news = decode_query_news(answer.body)
        if news.fingerprint:
            seen = news.fingerprint
            yield news.result


def _explained(refusal: InvalidCommand) -> RequestError:
    """Return the error for a refusal that concerns the watch, or else the query's own."""
    node, reason = refusal_of(refusal).node, reason_of(refusal)
    if reason is Reason.TOO_SLOW:
        return InvalidCommand(
            "the watch has ended, because its query is too slow",
            why=refusal.why,
            try_="let the commands keep this value in a field, and watch a query that returns it",
            request_id=refusal.request_id,
        )
    if reason is Reason.NO_CLASS:
        return Unsupported(
            "the cluster does not replicate this class",
            why=refusal.why,
            try_=(
                suggest("cluster up --object MODULE:CLASS", on="each host"),
                suggest("cluster status"),
            ),
            request_id=refusal.request_id,
        )
    if reason in {Reason.NO_CHANGES, Reason.NOT_A_COMMAND}:
        return Unsupported(
            "this query cannot be watched",
            why=f"{node} has only the key-value store",
            try_=suggest("cluster up --object MODULE:CLASS"),
            request_id=refusal.request_id,
        )
    return refusal
