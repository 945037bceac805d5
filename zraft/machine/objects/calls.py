"""The codec of a replicated object's calls, results and exceptions.

    call     [method, version that it needs, {parameter: value}]
    result   [0, value]                                   the method returned
             [0, value, [field, ...]]                     and these fields became plain dicts
             [1, [class names, arguments, attributes]]    it raised; see `_describe` for a group
             [2, version in force]                        that version cannot run the call

Two details let programs of zraft 0.4 and later ones share a cluster; 0.4 ignores both:

- A caller that reads exact values (see `exact`) writes its arguments as a "map 32", however few
  they are. Any other caller gets its result in the old format.
- An argument that has tags is in the map twice: exact, and then in the old format. A MessagePack
  decoder keeps the last one, so that is what a cluster below level 5 takes.

In the same way, a caller that reads the list of fields writes its command as an "array 16". Only
it gets that list, from level 6 on.

Results are replicated, so they must not depend on a node's Python. An exception that the user's
code raises keeps its arguments. Any other one is *unintended*: its text may hold an address or
change with Python's version, so only its class is replicated. From level 8 on, the other ones lose
their addresses (`zraft.machine.failures`). Nor may results depend on the version of zraft or of
its libraries: see `error_names`. The caller usually gets more than the result: see
`explain_error`.
"""

import reprlib
import warnings
from contextlib import suppress
from opcode import opmap
from typing import Any, NamedTuple

import msgspec
from msgspec import Raw

from zraft.advice import suggest
from zraft.errors import DecodeError, Unsupported
from zraft.machine.apply import is_users
from zraft.machine.base import CommandError
from zraft.machine.explanations import explanations
from zraft.machine.failures import data_without_addresses
from zraft.machine.levels import WITH_HIDDEN_ADDRESSES, WITH_OWN_ERRORS, WITH_STRICT_OBJECTS
from zraft.machine.objects.addressed import decode_addressed, is_addressed
from zraft.machine.objects.classes import AnyMethod, newest_version
from zraft.machine.objects.equal import EqualCodec
from zraft.machine.objects.error_classes import class_paths, new_error, visible_class
from zraft.machine.objects.error_names import error_names
from zraft.machine.objects.sameness import attributes_of, is_slot
from zraft.machine.objects.tags import has_tags, tag, untag
from zraft.machine.objects.tracebacks import format_traceback
from zraft.machine.objects.values import MISFITS, Codec, as_known_data, to_bytes
from zraft.protocol.entries import pack

RETURNED, RAISED, UNSUPPORTED = range(3)
_ANY = Codec(Any)
_CONVERTED = "converted"  # the tag of an argument that only the old format takes, with the reason
_MAX_GROUP_DEPTH = 16
_NOTES, _CLASSES = "__notes__", "__classes__"  # the attributes that only an explanation has
_MAP_32, _ARRAY_32 = b"\xdf", b"\xdd"  # each is followed by four bytes of length
_ARRAY_16_OF_3 = b"\xdc\x00\x03"

HEAD_END = _MAP_32
"""The byte before the number of arguments, with which `call_head` ends."""

BECOMES_DICT = (
    "is stored as a plain dict: later calls get no defaults for missing keys, and none of the"
    " subclass's methods. Use a dict, with `get` or `setdefault`"
)
"""The end of the warning about a `defaultdict` or a `Counter` that is a whole field."""


class Call(NamedTuple):
    """A call whose arguments are still encoded."""

    name: str
    needs: int
    arguments: dict[str, Raw]


class _Result(NamedTuple):
    outcome: int
    data: Raw
    plain_dicts: tuple[str, ...] = ()


decode_call = msgspec.msgpack.Decoder(Call).decode
_split_call = msgspec.msgpack.Decoder(tuple[str, int, Raw]).decode
_decode_items = msgspec.msgpack.Decoder(list[Raw]).decode
_decode_result = msgspec.msgpack.Decoder(_Result).decode
_Error = tuple[list[str], list[Any], dict[str, Any]]
_decode_error = msgspec.msgpack.Decoder(_Error).decode


def encode_call(kind: type, method: AnyMethod, /, *args: object, **kwargs: object) -> bytes:
    """Return the request for a call; TypeError if the arguments do not fit."""
    signature, needs = method.signature, 1
    items: list[bytes] = []
    try:
        given = signature.python.bind(*args, **kwargs).arguments
    except TypeError as error:
        raise TypeError(f"{kind.__name__}.{method.name}(): {error}") from None
    for name, value in given.items():
        try:
            forms = _forms(signature.equal_parameters[name], value)
        except MISFITS as error:
            raise TypeError(f"{kind.__name__}.{method.name}(), argument {name}: {error}") from None
        items += [pack(name) + data for data in forms]
        if signature.parameters[name].may_grow and method.writes:
            # It may have a field that upgraded nodes would store and the others would drop.
            needs = newest_version(kind)
    return b"".join([call_head(method, needs, len(items)), *items])


def call_head(method: AnyMethod, needs: int, count: int) -> bytes:
    """Return the bytes of a call up to the first of its `count` arguments."""
    head = pack((method.name, needs, Raw(_MAP_32 + count.to_bytes(4))))
    return _ARRAY_16_OF_3 + head[1:] if method.writes else head


def takes_warnings(body: bytes) -> bool:
    """Return whether the caller reads a result that names the fields that became plain dicts."""
    return body.startswith(_ARRAY_16_OF_3)


def _forms(codec: EqualCodec, value: object) -> list[bytes]:
    """Return an argument as level 5 reads it, and for the levels before if those could not."""
    try:
        data = codec.encode(value)
    except MISFITS as misfit:  # the caller does not know the level, so the node has to refuse it
        return [pack(tag(_CONVERTED, f"{misfit!s:.500}")), codec.legacy.encode(value)]
    if not codec.is_scalar and has_tags(data):
        with suppress(*MISFITS):
            return [data, to_bytes(codec.storable(value))]
    return [data]


def exact_arguments(body: bytes, call: Call) -> dict[str, Raw] | None:
    """Return the exact arguments of a call, or None if its caller knows only the old format.

    Raises:
        CommandError: an argument would arrive as another value.
    """
    data = bytes(_split_call(body)[2])
    if not data.startswith(_MAP_32):
        return None
    count = int.from_bytes(data[1:5])
    if count == len(call.arguments):
        return call.arguments
    items = _decode_items(_ARRAY_32 + (2 * count).to_bytes(4) + data[5:])
    arguments: dict[str, Raw] = {}
    for name, value in zip(items[::2], items[1::2], strict=True):
        arguments.setdefault(_ANY.decode(name), value)
    for key, value in arguments.items():
        label, why = untag(_ANY.decode(value))
        if label == _CONVERTED and isinstance(why, str):
            raise CommandError(f"{call.name}(), argument {key} would not arrive as it is: {why}")
    return arguments


def describe_call(body: bytes) -> str | None:
    """Return a call as Python would spell it, with long values cut; None if it is malformed."""
    if is_addressed(body):
        return _describe_addressed(body)
    try:
        name, _, given = decode_call(body)
        shown = [f"{key}={reprlib.repr(_ANY.decode(data))}" for key, data in given.items()]
    except (*MISFITS, RecursionError):
        return None
    return f"{name}({', '.join(shown)})" if all(map(str.isidentifier, [name, *given])) else None


def _describe_addressed(body: bytes) -> str | None:
    try:
        name, call, fence = decode_addressed(body)
    except CommandError:
        return None
    text = None if is_addressed(call) or not name.isidentifier() else describe_call(call)
    fenced = f", fenced by token {fence.token}" if fence.key else ""
    return text and f"{name}.{text}{fenced}"


def is_unintended(error: Exception) -> bool:
    """Return whether an exception came from anywhere but a `raise` in the user's code."""
    trace = error.__traceback__
    if trace is None:  # a member of a group, which the user's code constructed
        return False
    while trace.tb_next is not None:
        trace = trace.tb_next
    frame = trace.tb_frame
    return (
        isinstance(error, AssertionError)
        or frame.f_code.co_code[trace.tb_lasti] != opmap["RAISE_VARARGS"]
        or not is_users(frame)
    )


def encode_error(error: Exception, *, is_replicated: bool, level: int) -> bytes:
    """Return the result of a method that raised. Details that are not data become None."""
    names, arguments, attributes = _describe(error, is_replicated, level, _MAX_GROUP_DEPTH)
    if is_replicated and level >= WITH_HIDDEN_ADDRESSES:
        arguments = [*map(_without_addresses, arguments)]
        attributes = {name: _without_addresses(value) for name, value in attributes.items()}
    return pack((RAISED, (names, arguments, attributes)))


def _without_addresses(detail: object) -> object:
    with suppress(*MISFITS, RecursionError):
        return Raw(pack(data_without_addresses(msgspec.msgpack.decode(pack(detail)))))
    return detail


def _describe(error: Exception, is_replicated: bool, level: int, depth: int) -> _Error:
    """From level 5 on, the arguments of a group are its message and its described members."""
    names = error_names(type(error), level)
    if is_replicated and is_unintended(error) and type(error) is not KeyError:  # it holds the key
        return names, [], {}
    data = _known_data if level >= WITH_OWN_ERRORS else _data
    arguments: list[Any] = [*map(data, error.args)]
    attributes = {name: value for name, value in vars(error).items() if name[:1] != "_"}
    if level >= WITH_STRICT_OBJECTS:
        attributes = {key: one for key, one in attributes_of(error).items() if key[:2] != "__"}
        if isinstance(error, OSError) and error.filename is not None:
            attributes |= {"filename": error.filename, "filename2": error.filename2}
        if isinstance(error, ExceptionGroup) and depth:
            members = [_describe(one, is_replicated, level, depth - 1) for one in error.exceptions]
            arguments = [_data(error.message) or "", members]
    return names, arguments, {name: data(value) for name, value in attributes.items()}


def explain_error(result: bytes, error: Exception, level: int) -> bytes:
    """Keep the explanation of a result that `encode_error` has made, and return the result.

    It has the arguments of an unintended exception too, the paths of its classes, and a traceback.
    Every release shows that traceback, because it sets the attribute `__notes__` like any other.
    """
    if explanations.is_enabled:
        try:
            explanation = pack((RAISED, _explained(error, level, _MAX_GROUP_DEPTH)))
        except BaseException:  # noqa: BLE001  # the user's code ran, and must not change the result
            return result
        explanations.add(result, explanation)
    return result


def _explained(error: Exception, level: int, depth: int) -> _Error:
    names, arguments, attributes = _describe(error, False, level, 0)
    if isinstance(error, ExceptionGroup) and depth:
        members = [_explained(member, level, depth - 1) for member in error.exceptions]
        arguments = [_data(error.message) or "", members]
    elif is_unintended(error):
        arguments = [_data(argument) or _data(reprlib.repr(argument)) for argument in error.args]
    notes = [note for note in getattr(error, _NOTES, ()) if isinstance(note, str)]
    if error.__traceback__ is not None:
        notes.append(format_traceback(error))
    return names, arguments, attributes | {_NOTES: notes, _CLASSES: class_paths(type(error))}


def _data(value: object) -> Raw | None:
    with suppress(*MISFITS):
        return Raw(_ANY.encode(value))
    return None


def _known_data(value: object) -> Raw | None:
    with suppress(*MISFITS):
        return _data(as_known_data(value))
    return None


def split_result(body: bytes) -> tuple[int, Raw]:
    """Return the outcome of a call, and its data."""
    return _decode_result(body)[:2]


def decode_result(kind: type, method: AnyMethod, body: bytes) -> Any:
    """Return what a method returned, or raise what it raised.

    Raises:
        Unsupported: the version in force cannot run the call; nothing changed.
        DecodeError: the result has another type than this program expects.
    """
    called = f"{kind.__name__}.{method.name}"
    try:
        outcome, data, plain_dicts = _decode_result(body)
        for field in plain_dicts:
            # A filter may raise it, and would then look like a command that was undone.
            text = f"{called} was applied, and put a subclass of dict into the field {field}"
            text += f". It {BECOMES_DICT}"
            warnings.warn(text, RuntimeWarning, stacklevel=3)  # the line that called the proxy
        if outcome == RETURNED:
            return method.signature.exact_result.decode(data)
        details = _decode_error(data) if outcome == RAISED else _ANY.decode(data)
    except MISFITS as misfit:
        done = "was applied, and answered" if method.writes else "was answered"
        undecoded = DecodeError(
            f"{called} {done}, but not with the type that this program expects",
            why=str(misfit),
            try_="does the cluster run this class, in this version?  " + suggest("cluster status"),
        )
        undecoded.maybe_applied = method.writes
        raise undecoded from None
    if outcome != RAISED:
        own = newest_version(kind)
        why = f"it runs version {details} of its class; this program has {own}"
        steps = ["install the same class on every node, then: " + suggest("cluster restart")]
        if details == own:
            why += " too, but with other methods or arguments"
            steps = ["install the same class on every host, then: " + suggest("cluster deploy")]
        raise Unsupported(
            f"the cluster cannot run this call of {called}; nothing changed",
            why=why,
            try_=tuple(steps),
        )
    names, arguments, attributes = details
    error = _rebuild(kind, details)
    is_bare = not arguments and _NOTES not in attributes
    hint = "; if that is a bug, `zraft logs tail` shows where" if is_bare else ""
    error.add_note(f"{called} raised {names[0] if names else 'it'} in the cluster{hint}")
    raise error


def _rebuild(kind: type, details: _Error) -> Exception:
    """Rebuild an exception from `_describe`'s data, with the nearest class that is available."""
    names, arguments, attributes = details
    if issubclass(visible_class(kind, names), ExceptionGroup):
        try:
            message, members = msgspec.convert(arguments, tuple[str, list[_Error]])
        except msgspec.ValidationError:  # unintended, or from a level before 5
            message, members = "", []
        unknown = Exception("the cluster did not report the members of this group")
        arguments = [message, [_rebuild(kind, member) for member in members] or [unknown]]
    error = new_error(kind, names, _texts(attributes.get(_CLASSES)), arguments)
    error.args = tuple(arguments)
    for name, value in attributes.items():
        if name == _CLASSES:
            continue
        if not is_slot(type(error), name):
            vars(error)[name] = value
        elif value is not None or not hasattr(error, name):  # OSError would print "-> None"
            with suppress(AttributeError, TypeError):  # it is read-only, or has a type
                object.__setattr__(error, name, value)
    return error


def _texts(value: object) -> list[str]:
    return [item for item in value if isinstance(item, str)] if isinstance(value, list) else []
