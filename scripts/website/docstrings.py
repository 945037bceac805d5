"""Extensions of Griffe, which reads the source for mkdocstrings."""

import re
import sys
from typing import Any

import griffe

COMMENT = re.compile(r"  # (.*)")


class Fields(griffe.Extension):
    """Shows attributes as their user needs them."""

    def on_attribute_instance(self, *, attr: griffe.Attribute, **_: Any) -> None:
        """Describe a field by the comment behind it, and hide how `__init__` computes it."""
        comment = COMMENT.search(attr.lines[-1])
        if attr.docstring is None and comment and not comment[1].startswith(("type:", "noqa")):
            attr.docstring = griffe.Docstring(comment[1], parent=attr)
        if "class-attribute" not in attr.labels:
            attr.value = None
        attr.labels -= {"class-attribute", "instance-attribute", "module-attribute"}


class Defaults(griffe.Extension):
    """Shows a default as its number, because the constant's name is on no page."""

    def on_function_instance(self, *, func: griffe.Function, **_: Any) -> None:
        module = sys.modules.get(func.module.path)  # `api` has imported the public ones
        for parameter in func.parameters:
            value = getattr(module, str(parameter.default), None)
            if isinstance(value, int | float):
                parameter.default = str(value)
