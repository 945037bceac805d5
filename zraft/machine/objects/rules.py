"""How calls run at the newest level. `older_rules` has what differs at the levels before.

`ObjectMachine` chooses its rules when the level changes, and asks for no level during a call.
"""

from collections.abc import Mapping
from typing import Any, Protocol

from msgspec import Raw

from zraft.machine.objects import calls
from zraft.machine.objects.classes import AnyMethod, Signature, in_force
from zraft.machine.objects.fields import EqualField, Field
from zraft.machine.objects.plain_calls import PlainCalls
from zraft.machine.objects.short import short_codec
from zraft.machine.objects.values import MISFITS, ValueCodec
from zraft.protocol.wire import MAX_RESULT_BYTES


class Loader(Protocol):
    """Decodes an argument for a method."""

    def load(self, data: Raw, /) -> Any: ...


class Plan:
    """All that a call of one method needs, under one set of rules."""

    def __init__(
        self, method: AnyMethod, parameters: Mapping[str, Loader], result: ValueCodec
    ) -> None:
        self.method = method
        self.parameters = parameters
        self.result = result
        self.plain = PlainCalls(method)

    def runs(self, call: calls.Call, version: int, *, writes: bool) -> bool:
        """Return whether the method can run a call, at the version in force."""
        given, signature = call.arguments.keys(), self.method.signature
        has_arguments = signature.required <= given <= signature.parameters.keys()
        return has_arguments and self.method.writes == writes and call.needs <= version


class Rules:
    """The rules of one class at the newest level."""

    is_exact = True
    """Whether values come back as they were, and methods resolve as in Python."""
    warns_of_dicts = False
    """Whether a result names the fields that became plain dicts, if its caller reads that."""
    max_error_bytes: float = MAX_RESULT_BYTES

    def __init__(
        self,
        kind: type,
        fields: Mapping[str, Field],
        instance_class: type,
        shared: frozenset[str] = frozenset(),
    ) -> None:
        """Take the class of `self`, and the class attributes of which each call gets a copy."""
        self.kind = kind
        self.fields = fields
        self.instance_class = instance_class
        self.shared = shared

    def methods(self, version: int) -> Mapping[str, AnyMethod]:
        """Return the methods that run at a version of the class, by name."""
        return in_force(self.kind, version)

    def plan(self, method: AnyMethod) -> Plan:
        """Prepare the calls of a method."""
        return Plan(method, *self._codecs(method.signature))

    def _codecs(self, signature: Signature) -> tuple[Mapping[str, Loader], ValueCodec]:
        parameters = {name: short_codec(codec) for name, codec in signature.parameters.items()}
        return parameters, short_codec(signature.result)

    def unpack(
        self, plan: Plan, body: bytes, call: calls.Call
    ) -> tuple[dict[str, Raw], ValueCodec]:
        """Return the encoded arguments of a call, and the codec in which its caller reads results.

        Raises:
            CommandError: an argument would arrive as another value.
        """
        exact = calls.exact_arguments(body, call)
        if exact is None:  # a program of zraft 0.4
            return call.arguments, plan.method.signature.result
        return exact, plan.result

    def stops_node(self, error: BaseException) -> bool:
        """Return whether an exception in a command stops the node; see `zraft.machine.apply`."""
        return isinstance(error, MemoryError)

    def is_misfit(self, error: Exception) -> bool:
        """Return whether an exception refuses a value. Hooks and `__eq__` may raise any class."""
        return isinstance(error, MISFITS) or not self.stops_node(error)


def made_dicts(fields: Mapping[str, EqualField], values: Mapping[str, Any]) -> list[str]:
    """Return the fields that would turn their value into a plain dict."""
    found = []
    for name, value in values.items():
        if isinstance(value, dict) and name in fields and fields[name].makes_dict_of(value):
            found.append(name)
    found.sort()
    return found
