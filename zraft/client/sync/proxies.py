# Generated from zraft/client/aio/proxies.py by scripts/unasync.py: edit that file.
"""Proxies: the methods of a replicated class, called through a cluster."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cache, partial, wraps
from typing import TYPE_CHECKING, Any, NamedTuple

from zraft import clock
from zraft.advice import suggest
from zraft.client.engine.outcomes import too_large
from zraft.client.engine.reasons import (
    Reason,
    reason_of,
)
from zraft.client.values.arguments import ProxyOptions, ReadLevel, read_level, rest_of
from zraft.client.values.fences import Fencing
from zraft.client.values.pickling import PickleGuard, guarded
from zraft.errors import InvalidCommand, Unsupported
from zraft.machine.kv.commands import encode_level_query
from zraft.machine.objects.addressed import NO_FENCE, Fence, encode_addressed
from zraft.machine.objects.calls import decode_result, encode_call
from zraft.machine.objects.classes import AnyMethod, Replicated, newest_methods
from zraft.machine.objects.fields import declared_in_class
from zraft.machine.objects.plain_calls import NOT_PLAIN, PlainCalls
from zraft.protocol.client import Consistency
from zraft.protocol.wire import MAX_REQUEST_BYTES

if TYPE_CHECKING:
    from zraft.client.sync.requests import Repeat


class Remote:
    """A proxy that exposes only the commands and queries of a replicated class."""

    def __init__(self, sender: Repeat, kind: object, options: ProxyOptions) -> None:
        if not (isinstance(kind, type) and issubclass(kind, Replicated)):
            raise TypeError(f"a proxy needs a subclass of zraft.Replicated, not {kind!r}")
        if unknown := options.keys() - ProxyOptions.__optional_keys__:
            raise TypeError(f"a proxy has no option {min(unknown)}")
        if methods := newest_methods(kind):  # only they refer to the client
            vars(self)["__pickle_guard__"] = PickleGuard(f"a proxy of {kind.__name__}")
        vars(self)["__wrapped__"] = kind
        fencing = Fencing(options.get("fence"))
        for name, method in methods.items():
            vars(self)[name] = _caller(sender, kind, method, options, fencing)

    def __repr__(self) -> str:
        return f"<proxy of {self.__wrapped__.__name__}>"

    def __getattr__(self, name: str) -> Any:
        text = f"{name} is neither a command nor a query; a proxy has only those"
        if name in declared_in_class(vars(self).get("__wrapped__", Replicated)):
            text += f". It is a field: add a @zraft.query that returns self.{name}"
        raise AttributeError(text)

    def __setattr__(self, name: str, value: object) -> None:
        raise AttributeError(f"only a command can set {name}")


def request_for(
    sender: Repeat,
    kind: type,
    call: bytes,
    *,
    fence: Fence = NO_FENCE,
    timeout: float | None = None,
    at: str | None = None,
) -> bytes:
    """Return the request for an encoded call: with the class's name if the cluster has the store.

    A cluster that replicates only the class takes the bare call. So each client asks once, with a
    query that only the store answers.
    """
    client = sender.client
    if client._has_store is None:
        try:
            sender.call(encode_level_query(), Consistency.STALE, timeout=timeout, at=at)
        except InvalidCommand:
            client._has_store = False
        else:
            client._has_store = True
    if client._has_store:
        return encode_addressed(kind.__name__, call, fence)
    if fence.key:
        raise Unsupported(
            "this cluster cannot fence a command; nothing was sent",
            why="it has no key-value store, so the lock is in another cluster",
            try_="one cluster for both: "
            + suggest("cluster up", object=f"MODULE:{kind.__name__}", cluster="NEW"),
        )
    if len(call) > MAX_REQUEST_BYTES:
        raise too_large(len(call))
    return call


class _Sending(NamedTuple):
    """How a call is sent, by its options."""

    consistency: Consistency
    max_staleness_ms: int
    timeout: float | None
    at: str | None
    fencing: Fencing


def _sending(method: AnyMethod, options: Mapping[str, Any], fencing: Fencing) -> _Sending:
    level = read_level(options.get("consistency", "linearizable"), options.get("max_staleness"))
    if method.writes:
        level = ReadLevel(Consistency.WRITE)
    return _Sending(*level, options.get("timeout"), options.get("at"), fencing)


def _caller(
    sender: Repeat, kind: type, method: AnyMethod, options: ProxyOptions, fencing: Fencing
) -> Callable[..., Any]:
    free = ProxyOptions.__optional_keys__ - method.signature.parameters.keys()
    plain = PlainCalls(method)
    usual = cache(partial(_sending, method, options, fencing))  # a wrong option fails each call
    client = sender.client

    @wraps(method.function)
    def call(*args: object, **kwargs: Any) -> Any:
        if free.isdisjoint(kwargs):
            sending = usual()
        else:
            own = {key: kwargs.pop(key) for key in free & {*kwargs}}
            guard = Fencing(own["fence"]) if "fence" in own else fencing
            sending = _sending(method, {**options, **own}, guard)
        consistency, max_staleness_ms, timeout, at, guard = sending
        bare = plain.encode(args, kwargs) or encode_call(kind, method, *args, **kwargs)
        fence = guard.current() if method.writes else NO_FENCE
        if client._has_store:
            body = encode_addressed(kind.__name__, bare, fence)
        else:
            began_ms = clock.now_ms() if client._has_store is None else None
            body = request_for(sender, kind, bare, fence=fence, timeout=timeout, at=at)
            if began_ms is not None:  # the question about the store counts against the timeout
                timeout = rest_of(sender.timeout if timeout is None else timeout, began_ms)
        try:
            answer = sender.call(
                body, consistency, timeout=timeout, at=at, max_staleness_ms=max_staleness_ms
            )
        except InvalidCommand as refusal:
            if fence.key and reason_of(refusal) is Reason.FENCED:
                raise guard.lost(f"{kind.__name__}.{method.name}") from None
            raise
        if (value := plain.decode_result(answer.body)) is not NOT_PLAIN:
            return value
        try:
            return decode_result(kind, method, answer.body)
        except Unsupported as error:
            client._found.complete_advice(error)
            raise

    vars(call)["__signature__"] = method.signature.python
    return guarded(call)
