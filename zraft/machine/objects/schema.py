"""The schema that the log records for a version of a class, and its compatibility check.

The log holds calls and the snapshots hold rows. A class with other signatures or field types would
refuse or misread them, and lose acknowledged writes. So from level 5 on, the entry that puts a
version in force also holds its schema, and so does each snapshot. A node compares that with its own
class.

Types are compared by structure, so classes can be renamed and moved. They may refer to each other,
so a schema is a list of nodes that name each other by position.
"""

import reprlib
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from inspect import Parameter

import msgspec
from msgspec import NODEFAULT, inspect

from zraft.machine.objects.classes import AnyMethod, Override
from zraft.machine.objects.exact import constraints_of, default_of, has_hooks
from zraft.machine.objects.values import MISFITS, to_bytes
from zraft.machine.objects.views import Changes
from zraft.protocol.entries import pack, read

_COMMAND = "command "
"""The start of a command's label among the parts of a class."""

_COMPUTED = b""
"""A default that is not a constant, or cannot be encoded."""


class Part(msgspec.Struct, array_like=True):
    """A field, an argument, a result, an item type or a member of an enum."""

    node: int
    default: bytes | None = None
    may_be_new: bool = False
    """Whether a class that lacks it would still make the same bytes from the same log."""


class Node(msgspec.Struct, array_like=True):
    """A type, a command, or the class itself."""

    kind: str
    parts: dict[str, Part]


class Initial(msgspec.Struct, array_like=True):
    """The value of a field until a command changes it."""

    checksum: int
    rows: Changes | None = None
    """None if they are too large for the log."""
    is_refused: bool = False
    """Whether the value cannot be stored losslessly."""


class Schema(msgspec.Struct, array_like=True):
    """One version of a class. The last node is the class."""

    nodes: list[Node]
    initial: dict[str, Initial]


_decode_schema = msgspec.msgpack.Decoder(Schema).decode


def decode_schema(data: bytes) -> Schema:
    """Return the schema in a log entry or a snapshot; DecodeError."""
    return read(_decode_schema, data, "the schema of a class")


def describe_class(
    fields: Mapping[str, inspect.Type], methods: Mapping[str, AnyMethod]
) -> list[Node]:
    """Return the nodes of a class. Queries are not in the log, so they are left out."""
    nodes = _Nodes()
    parts = {
        f"field {name}": Part(nodes.add(info), may_be_new=True) for name, info in fields.items()
    }
    for name, method in methods.items():
        if method.writes:
            parts[_COMMAND + name] = Part(nodes.add_command(method))
    return [*nodes.nodes, Node("class", parts)]


def commands_in(nodes: list[Node]) -> set[str]:
    """Return the names of a class's commands."""
    labels = nodes[-1].parts
    return {label.removeprefix(_COMMAND) for label in labels if label.startswith(_COMMAND)}


def without_commands(nodes: list[Node], names: Iterable[str]) -> list[Node]:
    """Return the nodes of a class that lacks these commands."""
    *types, own = nodes
    labels = {_COMMAND + name for name in names}
    parts = {label: part for label, part in own.parts.items() if label not in labels}
    return [*types, Node(own.kind, parts)]


class _Nodes:
    """Collects the nodes of types."""

    def __init__(self) -> None:
        self.nodes: list[Node] = []
        self._positions: dict[int, int] = {}

    def add_command(self, method: AnyMethod) -> int:
        signature = method.signature
        parts = {"result": Part(self.add(signature.result.info))}
        for name, codec in signature.parameters.items():
            value = method.default_of(name)
            default = None if value is Parameter.empty else _encoded(value)
            parts[f"argument {name}"] = Part(self.add(codec.info), default)
        kind = f"version {method.version}"
        if isinstance(method, Override) and not method.fits:
            kind += ", overridden by something with other arguments"
        self.nodes.append(Node(kind, parts))
        return len(self.nodes) - 1

    def add(self, info: inspect.Type) -> int:
        if isinstance(info, inspect.Metadata):
            return self.add(info.type)
        if id(info) not in self._positions:
            position = self._positions[id(info)] = len(self.nodes)
            self.nodes.append(node := Node(_kind(info), {}))
            node.parts.update(self._parts(info, position))
        return self._positions[id(info)]

    def _parts(self, info: inspect.Type, position: int) -> Iterator[tuple[str, Part]]:
        match info:
            case inspect.CollectionType(item):
                yield "items", Part(self.add(item))
            case inspect.DictType(keys, values):
                yield "keys", Part(self.add(keys))
                yield "values", Part(self.add(values))
            case inspect.TupleType(items):
                yield from ((f"item {at}", Part(self.add(one))) for at, one in enumerate(items))
            case inspect.UnionType(members):
                for one in members:  # calls with a Struct wait for the version that added it
                    part = Part(self.add(one), may_be_new=isinstance(one, inspect.StructType))
                    yield f"alternative {_kind(one)}", part
            case inspect.EnumType(cls):
                for name, member in cls.__members__.items():
                    yield f"member {name}", Part(position, pack(member.value), may_be_new=True)
            case inspect.TypedDictType(_, fields):
                for field in fields:
                    default = None if field.required else _COMPUTED
                    part = Part(self.add(field.type), default, may_be_new=not field.required)
                    yield f"key {field.name}", part
            case inspect.NamedTupleType(_, fields):
                yield from self._fields(fields, by_position=True, may_grow=False)
            case inspect.StructType(_, fields) | inspect.DataclassType(_, fields):
                by_position = getattr(info, "array_like", False)
                yield from self._fields(fields, by_position=by_position, may_grow=True)
            case _:
                pass

    def _fields(
        self, fields: tuple[inspect.Field, ...], *, by_position: bool, may_grow: bool
    ) -> Iterator[tuple[str, Part]]:
        for position, field in enumerate(fields):
            label = f"field {field.encode_name}" + (f" at {position}" if by_position else "")
            constant = default_of(field)
            default = None if field.required else _encoded(constant)
            may_be_new = may_grow and constant is not NODEFAULT
            yield label, Part(self.add(field.type), default, may_be_new)


def _kind(info: inspect.Type) -> str:
    """Describe a type without its parts."""
    if isinstance(info, inspect.Metadata):
        return _kind(info.type)
    name = type(info).__name__.removesuffix("Type").lower()
    details = [f"{key}={limit!r}" for key, limit in constraints_of(info).items()]
    if isinstance(info, inspect.LiteralType):
        details = sorted(map(repr, info.values))
    elif isinstance(info, inspect.StructType | inspect.DataclassType):
        name = "record"
        if isinstance(info, inspect.StructType):
            details += [f"{info.tag_field}={info.tag!r}"] if info.tag_field else []
            details += ["array_like"] if info.array_like else []
            details += ["forbid_unknown_fields"] if info.forbid_unknown_fields else []
        details += ["with a __post_init__"] if has_hooks(info.cls) else []
    return f"{name}({', '.join(details)})" if details else name


def _encoded(default: object) -> bytes:
    with suppress(*MISFITS):
        return to_bytes(default)
    return _COMPUTED


def find_change(recorded: list[Node], own: list[Node]) -> str | None:
    """Return the first change from the recorded class to this one that breaks its data, or None."""
    pending = [("", len(recorded) - 1, len(own) - 1)]
    seen = set()
    while pending:
        path, was_at, is_at = pending.pop(0)
        if (was_at, is_at) in seen:
            continue
        seen.add((was_at, is_at))
        old, new = recorded[was_at], own[is_at]
        if change := _change(old, new):
            return f"{path}: {change}" if path else change
        for label, part in old.parts.items():
            pending.append(
                (f"{path}, {label}" if path else label, part.node, new.parts[label].node)
            )
    return None


def _literal(words: str) -> str:
    return _kind(inspect.LiteralType(tuple(words.split())))


_FIRST_FAULT_KINDS = (
    "partition isolate one-way drop delay duplicate reorder corrupt"
    " disk-slow disk-full disk-error disk-rot track-writes clock"
)
_CALL_FAULT_KINDS = "lose-reply lose-request late-reply expire compact-watch cut-watch outage"
_GROWN_FAULT_KINDS = (
    _literal(_FIRST_FAULT_KINDS),
    _literal(f"{_FIRST_FAULT_KINDS} {_CALL_FAULT_KINDS}"),
)
"""`FaultView.kind` as 0.5.0 recorded it, and since 0.6.0. The owner of a class that stores that
type cannot undo the change, so the new kinds are accepted as new members of an enum are."""


def _change(old: Node, new: Node) -> str | None:
    if old.kind != new.kind and (old.kind, new.kind) != _GROWN_FAULT_KINDS:
        return f"it was {old.kind}, and is now {new.kind}"
    added = [label for label in new.parts if label not in old.parts]
    for label, part in old.parts.items():
        if label not in new.parts:
            return f"{label} is gone" + (f" (new: {', '.join(added)})" if added else "")
        if (default := new.parts[label].default) != part.default:
            what = "value" if old.kind == "enum" else "default"
            return f"the {what} of {label} was {_shown(part.default)}, and is now {_shown(default)}"
    return next((f"{label} is new" for label in added if not new.parts[label].may_be_new), None)


def _shown(default: bytes | None) -> str:
    if not default:
        return "missing" if default is None else "computed"
    shortened = reprlib.Repr()
    shortened.maxstring = shortened.maxother = 200
    return shortened.repr(msgspec.msgpack.decode(default))
