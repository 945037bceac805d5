"""The problems in the output of `cluster status`."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

from zraft.cli.output import Output
from zraft.inputs.text import join_and

SEVERITY_STYLES = {"critical": "bold red", "warning": "yellow", "note": "dim"}
_IN_THE_TABLE = {"node-stopped", "node-starting"}  # their texts are the notes of their nodes
_NODES = "\0"

Problem = Mapping[str, Any]


def print_problems(problems: Sequence[Problem], out: Output) -> None:
    """Print each problem with its advice. A terminal joins those that one advice serves."""
    if not out.is_terminal:
        for one in problems:
            out.line(f"{one['severity']} {one['code']}: {one['text']}")
            out.line(f"        try: {one['advice']}")
        return
    groups: dict[tuple[str, str, str], list[Problem]] = {}
    for one in problems:
        groups.setdefault((one["severity"], one["code"], _template(one)), []).append(one)
    for (severity, code, template), group in groups.items():
        nodes = [name for one in group for name in one["nodes"]]
        texts = [one["text"] for one in group]
        if len(group) > 1 and code in _IN_THE_TABLE:
            texts = [join_and(nodes)]
        label = out.paint(f"{severity:<7} {code}", SEVERITY_STYLES[severity])
        out.paragraph(f"{label}: {texts[0]}", indent=8)
        for text in texts[1:]:
            out.paragraph(f"        {text}", indent=8)
        out.paragraph(f"        try: {template.replace(_NODES, ' '.join(nodes))}", indent=13)


def _template(problem: Problem) -> str:
    """Return the advice with a gap for the node, in the commands that are safe for several."""
    if len(problem["nodes"]) != 1:
        return str(problem["advice"])
    command = rf"(node start|node resume|logs tail) {re.escape(problem['nodes'][0])}(?![\w,-])"
    return re.sub(command, rf"\1 {_NODES}", problem["advice"])
