"""Settings in the output of `cluster status`: the keys in which nodes differ."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from zraft.cli.output import join_and, printable
from zraft.cluster.checks.settings import by_key, value_text
from zraft.protocol.node import NodeStatus


def settings_document(answers: Sequence[NodeStatus]) -> dict[str, Any]:
    """Return each key that has several values, and the nodes that do not report their settings.

    A key that a node's version does not know is no difference.
    """
    holders: dict[str, dict[object, list[str]]] = {}
    for status in answers:
        for key, value in by_key(status.settings or {}).items():
            holders.setdefault(key, {}).setdefault(value, []).append(status.name)
    return {
        "differ": [
            {"key": key, "values": [{"value": v, "nodes": names} for v, names in values.items()]}
            for key, values in holders.items()
            if len(values) > 1
        ],
        "unreported": [status.name for status in answers if status.settings is None],
    }


def settings_lines(document: Mapping[str, Any]) -> list[str]:
    """Return the lines about settings for a status document; none if all nodes agree."""
    settings, lines = document["settings"], []
    for one in settings["differ"]:
        groups = (f"{value_text(g['value'])} on {' '.join(g['nodes'])}" for g in one["values"])
        lines.append(printable(f"config  {one['key']} differs: {' · '.join(groups)}"))
    # The nodes of one host read one file.
    if settings["unreported"] and len({node["host"] for node in document["nodes"]}) > 1:
        names = join_and(settings["unreported"])
        lines.append(f"skipped settings of {names}: releases before 0.6.0 do not report them")
    return lines
