"""A replicated class with the production machine and codec, but without a cluster."""

from __future__ import annotations

import sys
from functools import partial
from textwrap import dedent
from types import ModuleType, SimpleNamespace
from typing import cast

from zraft.core.model import Command, EntryType
from zraft.machine.base import CommandError, Ctx
from zraft.machine.levels import NEWEST, WITH_CLOCK, Versioned, encode_class_version, encode_level
from zraft.machine.load import make_machine
from zraft.machine.objects.calls import decode_result, encode_call
from zraft.machine.objects.classes import AnyMethod, Replicated, newest_methods
from zraft.machine.objects.machine import ObjectMachine
from zraft.machine.replica import Replica
from zraft.protocol.client import Code
from zraft.protocol.entries import EntryCodec


class Hosted[Object: Replicated]:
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


class Logged:
    """A machine in a replica, with its log. `proxy` calls it, if it is a replicated class."""

    def __init__(self, kind, level=NEWEST.number):
        self.kind = kind
        self.bugs = []
        self.log = []
        self.level = level
        self.wall_ms = 1_936_000_000_250  # 2031-05-08 09:46:40.250
        self.replica = self.new_replica(kind)
        methods = newest_methods(kind)
        self.proxy = SimpleNamespace(**{n: partial(self._call, m) for n, m in methods.items()})
        self.raise_to(level)

    def new_replica(self, kind):
        return Replica(make_machine(kind, kind.__name__), lambda _, e: self.bugs.append(e))

    def raise_to(self, level):
        """Append what a leader would: the level, and the newest version of the class."""
        machine, body = self.replica.machine, encode_level(level)
        if isinstance(machine, Versioned):
            version = machine.describe(machine.newest_version, with_schema=level >= 5, level=level)
            body = encode_class_version(level, version)
        self.level = level
        self.append(Command(body, EntryType.LEVEL))

    def append(self, command):
        index = len(self.log) + 1
        if self.level >= WITH_CLOCK:
            command = command.stamped(self.wall_ms)
        self.log.append(EntryCodec().encode(command, term=1, log_time_ms=index))
        return self.replica.apply(index, self.log[-1])

    def _call(self, method, /, *args, **kwargs):
        body = encode_call(self.kind, method, *args, **kwargs)
        code, result = (
            self.append(Command(body))[2:4] if method.writes else self.replica.query(body)
        )
        if code != Code.OK:
            raise CommandError(result.decode())
        return decode_result(self.kind, method, result)

    def replayed(self, kind=None):
        """Return a new replica that has applied the log, with this class or another."""
        replica = self.new_replica(kind or self.kind)
        for index, payload in enumerate(self.log, 1):
            replica.apply(index, payload)
        return replica

    def restored(self, kind=None):
        """Return a new replica that has restored a snapshot."""
        replica = self.new_replica(kind or self.kind)
        replica.restore(self.replica.applied, self.replica.snapshot())
        return replica


def class_from(source, name="Shop"):
    """Return a class from its source, which may use what the tests commonly import."""
    module = ModuleType("shop")
    sys.modules["shop"] = module  # dataclasses and msgspec look a class's module up
    exec(compile(PRELUDE + dedent(source), "shop.py", "exec", dont_inherit=True), vars(module))
    return getattr(module, name)


PRELUDE = """
import enum, msgspec, zraft
from collections import *
from dataclasses import dataclass, field
from datetime import *
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple, Sequence, TypedDict
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo
from zraft import Replicated, command, query
"""
