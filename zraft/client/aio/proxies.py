"""Proxies: the methods of a replicated class, called through a cluster."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import TYPE_CHECKING, Any

from zraft.client.arguments import ProxyOptions, read_level
from zraft.machine.objects.calls import decode_result, encode_call
from zraft.machine.objects.classes import AnyMethod, Replicated, newest_methods
from zraft.protocol.client import Consistency

if TYPE_CHECKING:
    from zraft.client.aio.requests import AsyncRepeat


class AsyncRemote:
    """A proxy that exposes only the commands and queries of a replicated class."""

    def __init__(self, sender: AsyncRepeat, kind: object, options: ProxyOptions) -> None:
        if not (isinstance(kind, type) and issubclass(kind, Replicated)):
            raise TypeError(f"a proxy needs a subclass of zraft.Replicated, not {kind!r}")
        if unknown := options.keys() - ProxyOptions.__optional_keys__:
            raise TypeError(f"a proxy has no option {min(unknown)}")
        vars(self)["__wrapped__"] = kind
        for name, method in newest_methods(kind).items():
            vars(self)[name] = _caller(sender, kind, method, options)

    def __repr__(self) -> str:
        return f"<proxy of {self.__wrapped__.__name__}>"

    def __getattr__(self, name: str) -> Any:
        raise AttributeError(f"{name} is neither a command nor a query; a proxy has only those")

    def __setattr__(self, name: str, value: object) -> None:
        raise AttributeError(f"only a command can set {name}")


def _caller(
    sender: AsyncRepeat, kind: type, method: AnyMethod, options: ProxyOptions
) -> Callable[..., Any]:
    free = ProxyOptions.__optional_keys__ - method.signature.parameters.keys()

    @wraps(method.function)
    async def call(*args: object, **kwargs: Any) -> Any:
        chosen: dict[str, Any] = {**options, **{key: kwargs.pop(key) for key in free & {*kwargs}}}
        level = read_level(chosen.get("consistency", "linearizable"), chosen.get("max_staleness"))
        answer = await sender.call(
            encode_call(kind, method, *args, **kwargs),
            Consistency.WRITE if method.writes else level.consistency,
            timeout=chosen.get("timeout"),
            at=chosen.get("at"),
            max_staleness_ms=0 if method.writes else level.max_staleness_ms,
        )
        return decode_result(kind, method, answer.body)

    vars(call)["__signature__"] = method.signature.python
    return call
