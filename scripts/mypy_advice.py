"""A plugin for mypy: an f-string must not take `Advice`, which would lose its commands."""

from collections.abc import Callable

from mypy.plugin import MethodContext, Plugin
from mypy.types import Instance, Type, flatten_nested_unions, get_proper_types


def _check_format(context: MethodContext) -> Type:
    values = flatten_nested_unions([one for group in context.arg_types for one in group])
    for value in get_proper_types(values):
        if isinstance(value, Instance) and value.type.fullname == "zraft.advice.Advice":
            context.api.fail("join advice with +, or render it first", context.context)
    return context.default_return_type


class AdvicePlugin(Plugin):
    """mypy reads an f-string as calls of `str.format`."""

    def get_method_hook(self, fullname: str) -> Callable[[MethodContext], Type] | None:
        """Check each such call."""
        return _check_format if fullname == "builtins.str.format" else None


def plugin(_version: str) -> type[Plugin]:
    """Return the plugin; mypy calls this."""
    return AdvicePlugin
