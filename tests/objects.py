"""A replicated class with the production machine and codec, but without a cluster."""

from __future__ import annotations

from functools import partial
from types import SimpleNamespace
from typing import Generic, cast

from zraft.machine.base import Ctx
from zraft.machine.objects.calls import decode_result, encode_call
from zraft.machine.objects.classes import AnyMethod, Object, newest_methods
from zraft.machine.objects.machine import ObjectMachine


class Hosted(Generic[Object]):
    """`proxy` calls `machine`; `bugs` are what a node would log."""

    def __init__(self, kind: type[Object]) -> None:
        self.machine = ObjectMachine(kind)
        self.bugs: list[Exception] = []
        self.machine.report_to(lambda _, error: self.bugs.append(error))
        self.index = 0
        methods = newest_methods(kind)
        callers = {name: partial(self._call, method) for name, method in methods.items()}
        self.proxy = cast(Object, SimpleNamespace(**callers))

    def _call(self, method: AnyMethod, /, *args: object, **kwargs: object) -> object:
        kind = self.machine.kind
        body = encode_call(kind, method, *args, **kwargs)
        self.index += method.writes
        run = self.machine.apply if method.writes else self.machine.query
        return decode_result(kind, method, run(Ctx(self.index, 1, self.index * 500), body))

    def state(self) -> list[bytes]:
        """Return its snapshot, which has its digest."""
        return list(self.machine.snapshot())
