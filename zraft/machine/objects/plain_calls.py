"""Fast paths for a *plain* call: one that gives each parameter a scalar of its declared type.

All plain calls of a method begin with the same *head*: their bytes up to the first argument. The
arguments can then be encoded or decoded in one pass. Any other call takes the paths of `calls`,
which give the same bytes and values for a plain one.
"""

from collections.abc import Callable
from inspect import Parameter
from typing import Any, TypedDict

from msgspec.msgpack import Decoder

from zraft.machine.objects.calls import HEAD_END, RETURNED, call_head
from zraft.machine.objects.classes import AnyMethod
from zraft.machine.objects.short import decode, exact_hint
from zraft.machine.objects.values import MISFITS
from zraft.protocol.entries import pack

RETURNED_HEAD = pack((RETURNED, None))[:-1]
"""The start of a result that has only the returned value."""

NOT_PLAIN: Any = object()

_MAX_PARAMETERS = 15  # up to here, the header of a map is one byte
_TAIL_BYTES = len(HEAD_END) + 4  # of a head, with the number of arguments


def head_of(body: bytes) -> bytes:
    """Return the head of a call. For one that is not plain, this may be anything."""
    return body[: body.find(HEAD_END) + _TAIL_BYTES]


class PlainCalls:
    """The codec of one method's plain calls and of its scalar results."""

    def __init__(self, method: AnyMethod) -> None:
        signature = method.signature
        self._types = {name: codec.as_is for name, codec in signature.exact_parameters.items()}
        self._result_types = signature.exact_result.as_is
        kinds = [parameter.kind for parameter in signature.python.parameters.values()]
        self._max_positional = kinds.count(Parameter.POSITIONAL_OR_KEYWORD)
        may_grow = any(codec.may_grow for codec in signature.parameters.values())
        takes_scalars = all(self._types.values()) and not may_grow
        # In a TypedDict, msgspec reads "" as a key that is not ASCII, unless it has cached that.
        has_ascii_names = all(map(str.isascii, self._types))
        has_plain_calls = takes_scalars and has_ascii_names and len(kinds) <= _MAX_PARAMETERS
        self.head = call_head(method, 1, len(kinds)) if has_plain_calls else b""
        """Empty if the method has no plain calls."""
        hints = {name: exact_hint(types) for name, types in self._types.items()}
        self._unchecked = [name for name, hint in hints.items() if hint is Any]
        arguments = TypedDict("Arguments", hints)  # type: ignore[misc]  # its keys vary
        self._decode_call: Callable[[bytes], Any] = Decoder(tuple[str, int, arguments]).decode

    def encode(self, args: tuple[object, ...], kwargs: dict[str, object]) -> bytes | None:
        """Return what `calls.encode_call` would, or None if the call is not plain."""
        types = self._types
        count = len(args)
        if not self.head or count > self._max_positional or count + len(kwargs) != len(types):
            return None
        arguments = {}
        for position, name in enumerate(types):
            value = args[position] if position < count else kwargs.get(name, NOT_PLAIN)
            if type(value) not in types[name]:
                return None
            arguments[name] = value
        try:
            return self.head + pack(arguments)[1:]
        except MISFITS:  # an int of more than 64 bits, or a text that is not Unicode
            return None

    def decode(self, body: bytes) -> dict[str, Any] | None:
        """Return the arguments of a call that begins with `head`, or None if it is not plain."""
        try:
            arguments: dict[str, Any] = self._decode_call(body)[2]
        except (*MISFITS, RecursionError):
            return None
        for name in self._unchecked:
            if type(arguments[name]) not in self._types[name]:
                return None
        return arguments

    def decode_result(self, body: bytes) -> Any:
        """Return what `calls.decode_result` would, or NOT_PLAIN unless that is a scalar."""
        if not (self._result_types and body.startswith(RETURNED_HEAD)):
            return NOT_PLAIN
        try:
            value = decode(body)[1]
        except MISFITS:
            return NOT_PLAIN
        return value if type(value) in self._result_types else NOT_PLAIN
