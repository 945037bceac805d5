"""Random requests for a user's state machine.

For a replicated class, arguments are drawn from the type annotations of its methods. Values come
from small pools, so that calls conflict, and from earlier results, so that an id which a command
returned is used again. Any other machine must have a static method `random_command(random) ->
bytes`.
"""

from collections import defaultdict, deque
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from random import Random
from typing import Any
from uuid import UUID

from msgspec import inspect, msgpack

from zraft.errors import ConfigError
from zraft.machine.base import StateMachine
from zraft.machine.kv.commands import encode_delete, encode_put
from zraft.machine.objects import calls
from zraft.machine.objects.addressed import (
    NO_FENCE,
    Fence,
    decode_addressed,
    encode_addressed,
    is_addressed,
)
from zraft.machine.objects.classes import newest_methods
from zraft.machine.objects.machine import ObjectMachine
from zraft.machine.objects.values import MISFITS, to_bytes
from zraft.testing.rng import RandomStream

WORDS = ("ada", "bob", "cy", "dee", "eve", "")
NUMBERS = (0, 1, 1, 2, 2, 3, 5, 10, 100, -1)
DEPTH = 4  # of recursive types
ATTEMPTS = 100  # to draw arguments that meet their constraints
LOCK_KEY = b"lock"


class MixedRequests:
    """Generates calls to several classes beside the store, and writes of a key that fences some."""

    def __init__(self, kinds: Sequence[type], draws: RandomStream) -> None:
        self._draws = draws
        self._classes = {one.__name__: RequestGenerator(ObjectMachine(one), draws) for one in kinds}
        self._fence = NO_FENCE

    def draw(self) -> tuple[bytes, bool]:
        """Return a request, and whether it is a command; see `RequestGenerator.draw`."""
        draws = self._draws
        if draws.chance(0.1):
            return draws.pick([encode_put(LOCK_KEY, b""), encode_delete(LOCK_KEY)]), True
        name = draws.pick([*self._classes])
        call, writes = self._classes[name].draw()
        return encode_addressed(name, call, self._fence if draws.chance(0.2) else NO_FENCE), writes

    def learn(self, request: bytes, result: bytes) -> None:
        """Remember the values in a call's result, or the revision that may have created the key."""
        if is_addressed(request):
            self._classes[decode_addressed(request).name].learn(request, result)
        else:
            self._fence = Fence(LOCK_KEY, msgpack.decode(result)[0])


class RequestGenerator:
    """Generates random commands and queries for one state machine class."""

    def __init__(self, machine: StateMachine, draws: RandomStream) -> None:
        """ConfigError if there is no way to make commands for this machine."""
        self._draws = draws
        self._random = Random(draws.getrandbits(64))
        self._kind: Any = machine.kind if isinstance(machine, ObjectMachine) else type(machine)
        self._methods = list(newest_methods(self._kind).values())
        self._seen: dict[type, deque[object]] = defaultdict(lambda: deque(maxlen=8))
        if not self._methods and not hasattr(machine, "random_command"):
            raise ConfigError(
                f"the simulator cannot make up commands for {self._kind.__name__}",
                why="they are bytes in a format that only the class knows",
                try_="add a static method random_command(random) -> bytes, as in examples/bank.py",
            )

    def draw(self) -> tuple[bytes, bool]:
        """Return a request, and whether it is a command; ConfigError if no arguments fit."""
        if not self._methods:
            return self._kind.random_command(self._random), True
        method = self._draws.pick(self._methods)
        signature, why = method.signature, ""
        for _ in range(ATTEMPTS):
            arguments = {
                name: self._value(codec.info, DEPTH)
                for name, codec in signature.parameters.items()
                if name in signature.required or self._draws.chance(0.5)
            }
            try:
                typed = {
                    name: signature.parameters[name].decode(to_bytes(data))
                    for name, data in arguments.items()
                }
                return calls.encode_call(self._kind, method, **typed), method.writes
            except MISFITS as error:
                why = str(error)
        raise ConfigError(
            f"the simulator cannot make up arguments for {method.name}",
            why=why,
            try_='name some: Annotated[str, msgspec.Meta(examples=["AB-1", "AB-2"])]',
        )

    def learn(self, _request: bytes, result: bytes) -> None:
        """Remember the values in a result."""
        if self._methods:
            outcome, data = calls.split_result(result)
            if outcome == calls.RETURNED:
                self._remember(msgpack.decode(data))

    def _remember(self, value: object) -> None:
        if isinstance(value, dict | list):
            for part in value.values() if isinstance(value, dict) else value:
                self._remember(part)
        elif not isinstance(value, int | float) or abs(value) <= 1000:  # or sums would explode
            self._seen[type(value)].append(value)
            if isinstance(value, str):
                with suppress(ValueError):
                    self._seen[UUID].append(UUID(value))

    def _or_seen(self, value: Any) -> Any:
        seen = self._seen[type(value)]
        return self._draws.pick(seen) if seen and self._draws.chance(0.4) else value

    def _value(self, info: inspect.Type, depth: int) -> Any:
        """Return plain data that decodes as this type, unless it violates a constraint."""
        draws = self._draws
        some = range(max(getattr(info, "min_length", 0) or 0, draws.below(4) if depth > 0 else 0))
        depth -= 1
        moment = datetime(2030, 1, draws.between(1, 3), draws.below(3), tzinfo=UTC)
        match info:
            case _ if depth < -DEPTH:
                return None
            case inspect.Metadata(inner, schema):
                examples = (schema or {}).get("examples")
                return draws.pick(examples) if examples else self._value(inner, depth)
            case inspect.NoneType():
                return None
            case inspect.BoolType():
                return draws.chance(0.5)
            case inspect.IntType() | inspect.FloatType():
                bound = info.ge or info.gt or min(0, info.le or info.lt or 0)
                step = info.multiple_of or (1 if isinstance(info, inspect.IntType) else 0.5)
                return self._or_seen(bound + draws.pick(NUMBERS) * step)
            case inspect.DecimalType():
                return str(draws.pick(NUMBERS))
            case inspect.StrType():
                return self._or_seen(draws.pick(WORDS).ljust(info.min_length or 0, "x"))
            case inspect.BytesType() | inspect.ByteArrayType():
                return self._or_seen(draws.pick(WORDS).encode().ljust(info.min_length or 0))
            case inspect.UUIDType():
                return self._or_seen(UUID(int=draws.below(4)))
            case inspect.DateTimeType():
                return moment
            case inspect.DateType():
                return moment.date()
            case inspect.TimeType():
                return moment.time()
            case inspect.TimeDeltaType():
                return timedelta(seconds=draws.pick(NUMBERS))
            case inspect.EnumType():
                return draws.pick(list(info.cls))
            case inspect.LiteralType():
                return draws.pick(info.values)
            case inspect.UnionType():
                return self._value(draws.pick(info.types), depth)
            case inspect.CollectionType():
                return tuple(self._value(info.item_type, depth) for _ in some)
            case inspect.TupleType():
                return tuple(self._value(one, depth) for one in info.item_types)
            case inspect.NamedTupleType():
                return tuple(self._value(one.type, depth) for one in info.fields)
            case inspect.DictType(keys, values):
                return {self._value(keys, depth): self._value(values, depth) for _ in some}
            case inspect.StructType() | inspect.DataclassType() | inspect.TypedDictType():
                fields = {one.encode_name: self._value(one.type, depth) for one in info.fields}
                if isinstance(info, inspect.StructType) and info.tag_field:
                    fields = {info.tag_field: info.tag, **fields}
                return tuple(fields.values()) if getattr(info, "array_like", False) else fields
            case _:
                return draws.pick(WORDS + NUMBERS)
