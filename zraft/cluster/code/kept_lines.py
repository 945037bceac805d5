"""The lines of source code that a class must keep when its methods are rolled back.

Fields, migrations and version numbers never go back, but the user's old file lacks the newer ones.
The lines are rebuilt from the schema in the log, which knows types only by their structure.
"""

from __future__ import annotations

import msgspec

from zraft.machine.levels import ClassVersion
from zraft.machine.objects.schema import Initial, Node, decode_schema

_FIELD = "field "
_SCRIPTS = "scripts"
_SCALARS = {name: name for name in ("int", "float", "bool", "str", "bytes")} | {"none": "None"}
_COLLECTIONS = frozenset({"dict", "list", "set"})


def lines_to_keep(logged: ClassVersion, installed: ClassVersion) -> list[str]:
    """Return what the installed class lacks of the logged one, as lines for its body."""
    if not logged.schema:
        return []
    schema = decode_schema(logged.schema)
    own = decode_schema(installed.schema).nodes
    lines = [
        _field_line(label.removeprefix(_FIELD), schema.nodes, part.node, schema.initial)
        for label, part in schema.nodes[-1].parts.items()
        if label.startswith(_FIELD) and label not in own[-1].parts
    ]
    scripts = _scripts(schema.nodes)
    lines += [
        f"{number}: {sql!r},  # in `schema`"
        for number, sql in scripts.items()
        if number not in _scripts(own)
    ]
    if logged.number > max([installed.number, *scripts]):
        lines.append(f"@zraft.command(version={logged.number})  # on one of the commands")
    return lines


def _scripts(nodes: list[Node]) -> dict[int, str]:
    return {
        int(number): (part.default or b"").decode()
        for node in nodes
        if node.kind == _SCRIPTS
        for number, part in node.parts.items()
    }


def _field_line(name: str, nodes: list[Node], position: int, initial: dict[str, Initial]) -> str:
    annotation = _annotation(nodes, position)
    if annotation and nodes[position].kind in _COLLECTIONS:
        return f"{name}: {annotation}"
    rows = initial[name].rows if name in initial else None
    if annotation and rows and (data := rows[0][1]) is not None:
        value = msgspec.msgpack.decode(data)
        if value is None or type(value).__name__ in _SCALARS:
            return f"{name}: {annotation} = {value!r}"
    return f"{name}: ...  # as the deployed class declares it"


def _annotation(nodes: list[Node], position: int) -> str:
    """Return a type as Python writes it; empty if that needs a name which only the source has."""
    node = nodes[position]
    if node.kind not in {*_COLLECTIONS, "union"}:
        return _SCALARS.get(node.kind, "")
    parts = [_annotation(nodes, part.node) for part in node.parts.values()]
    if not all(parts):
        return ""
    return " | ".join(parts) if node.kind == "union" else f"{node.kind}[{', '.join(parts)}]"
