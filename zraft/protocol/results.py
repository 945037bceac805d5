"""The base of what an operation returns, and what its command prints with `--json`."""

import json
from collections.abc import Callable
from typing import Any, ClassVar

import msgspec.json

from zraft.text import escape_controls_in_json


class Result(msgspec.Struct, tag_field="schema", kw_only=True):
    """A subclass names its schema, such as `tag="zraft.cluster.down/1"`. Its fields are the keys.

    A field may hold `zraft.advice.Advice`, which the command line renders.
    """

    ok: bool = True

    not_in_json: ClassVar[tuple[str, ...]] = ()
    """The fields that are only for callers in Python, such as the handle of a process."""

    def document(self, render: Callable[[Any], str] | None = None) -> dict[str, Any]:
        """Return the JSON document. `render` turns advice into text."""
        shown = msgspec.structs.replace(self, **dict.fromkeys(self.not_in_json, msgspec.UNSET))
        return dict(msgspec.to_builtins(shown, enc_hook=render))


def to_json(value: object) -> str:
    """Return JSON on one line. Texts may be invalid UTF-8, because arguments may hold any byte."""
    try:
        return escape_controls_in_json(msgspec.json.encode(value).decode())
    except UnicodeEncodeError:
        return escape_controls_in_json(json.dumps(value))
