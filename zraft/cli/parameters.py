"""How a verb declares its flags and arguments, and what all those of one kind accept.

    def wait(run: CommandContext, node: str = argument("NODE", "Which one."), at: At = None): ...

A declaration is the parameter's default. One that several verbs share is an `Annotated` type.
Flags that travel together are the fields of a `NamedTuple`, which a verb takes as one parameter.

Verbs declare plain `int` and `str` parameters, and the metavar chooses the rest. BYTES takes
`64 KiB`, PERCENT takes `90%`, and any other number takes `10k`. Where a verb gives no bound, a
number has to fit into the 64 bits that the protocol has for it.

This works through typer's `parser=`, so values and errors are the same with each of its versions.

typer imports pydantic to convert even a text or an absent value, which takes half as long as the
rest of a command. `convert_directly` leaves it only the other types, and all errors.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from copy import copy
from functools import partial
from inspect import Parameter, Signature, signature, unwrap
from typing import Annotated, Any, NamedTuple, get_args, get_origin, get_type_hints

import typer

from zraft.inputs.units import parse_count, parse_percentage, parse_size

CHOICES = frozenset(
    "BUG CLOCK FORMAT HOW KIND KINDS LANG LEVEL MODEL OPERATIONS PART POINT PROFILE STATE".split()
)
"""The metavars of words from a fixed list, all in lower case."""

_PARSERS = {"BYTES": parse_size, "PERCENT": parse_percentage}
_TEXTS = (str, str | None, list[str], list[str] | None)
_LOWEST, _HIGHEST = -(2**63), 2**63 - 1
_HIGHEST_SEED = 2**64 - 1


class _Declared(NamedTuple):
    default: Any
    names: list[str] | None  # of a flag; None for an argument
    settings: dict[str, Any]  # for typer


def option(metavar: str, text: str, *, default: object = None, names: str = "", **more: Any) -> Any:
    """Declare a flag with a value. It is named after its parameter, unless `names` has a long one.

    Args:
        text: its help.
        names: such as "-n", or "--for -f".
        more: for typer, such as `min` and `max`.
    """
    return _Declared(default, names.split(), {"metavar": metavar, "help": text, **more})


def switch(text: str, *, names: str = "") -> Any:
    """Declare a flag without a value."""
    return _Declared(False, names.split(), {"help": text})


def argument(metavar: str, text: str | None = None, *, default: object = ..., **more: Any) -> Any:
    """Declare an argument, which is required unless it has a default."""
    return _Declared(default, None, {"metavar": metavar, "help": text, **more})


def for_typer(verb: Callable[..., object]) -> Callable[..., object]:
    """Return a verb with the signature that typer reads: one annotated parameter for each flag."""
    hints = get_type_hints(verb, include_extras=True)

    def call(**values: object) -> object:
        for name, hint in hints.items():
            if _is_group(hint):
                values[name] = hint(*map(values.pop, hint._fields))
        return verb(**values)

    parameters = [*_parameters(verb, hints)]
    annotations = {one.name: one.annotation for one in parameters}
    call.__doc__, call.__annotations__ = verb.__doc__, annotations
    call.__signature__ = Signature(parameters)  # type: ignore[attr-defined]
    return call


def _parameters(owner: Callable[..., object], hints: dict[str, Any]) -> Iterator[Parameter]:
    for name, parameter in signature(owner).parameters.items():
        hint, default = hints[name], parameter.default
        if isinstance(default, _Declared):
            hint, default = Annotated[hint, default], default.default
        if _is_group(hint):
            yield from _parameters(hint, get_type_hints(hint, include_extras=True))
        else:
            hint = _with_parser(name, hint)
            yield Parameter(name, Parameter.KEYWORD_ONLY, default=default, annotation=hint)


def _is_group(hint: Any) -> bool:
    return isinstance(hint, type) and issubclass(hint, tuple)


def convert_directly(parameters: Iterable[Any], function: Callable[..., object]) -> None:
    """Let the parameters that typer has made of a verb convert plain values on their own."""
    # typer's wrapper does not inherit the annotations that `for_typer` set.
    annotations = unwrap(function).__annotations__
    for parameter in parameters:
        kind, info = get_args(annotations[parameter.name])
        assert parameter.callback is None, "it would not be called"
        parse = info.parser or (str if kind in _TEXTS else None)
        parameter.process_value = partial(_process_value, parameter, parse)


def _process_value(parameter: Any, parse: Callable[[Any], Any] | None, ctx: Any, value: Any) -> Any:
    is_list = parameter.multiple or parameter.nargs == -1
    if value is None or (is_list and not value):
        if not parameter.required:
            return None  # also for a list: typer passes this on to the verb as it is
    elif parse is not None:
        with suppress(typer.BadParameter, ValueError):  # typer repeats it, and words the error
            return [*map(parse, value)] if is_list else parse(value)
    return type(parameter).process_value(parameter, ctx, value)


def _with_parser(name: str, hint: Any) -> Any:
    if get_origin(hint) is not Annotated:
        return hint
    kind, declared = get_args(hint)
    info = _typer_info(name, declared) if isinstance(declared, _Declared) else copy(declared)
    declared = copy(info)
    if _is_integer(kind):
        info.parser = _number_parser(declared, _HIGHEST_SEED if name == "seed" else _HIGHEST)
        info.min = info.max = None
        if info.help and (bounds := _bounds(declared)):
            info.help += f"  [{bounds}]"
    elif (info.metavar or "").strip("[]") in CHOICES:
        info.parser = _choice
    return Annotated[kind, info]


def _typer_info(name: str, declared: _Declared) -> Any:
    names = declared.names
    if names is None:
        return typer.Argument(**declared.settings)
    if not any(one.startswith("--") for one in names):
        names = ["--" + name.rstrip("_").replace("_", "-"), *names]
    return typer.Option(*names, **declared.settings)


def _is_integer(kind: Any) -> bool:
    return kind is int or any(map(_is_integer, get_args(kind)))


def _choice(text: str) -> str:
    return text.strip().lower()


def _bounds(info: Any) -> str:
    if info.max is None:
        return "" if info.min is None else f"at least {info.min}"
    return f"at most {info.max}" if info.min is None else f"{info.min} to {info.max}"


def _number_parser(info: Any, highest: int) -> Callable[[str | int], int]:
    parse = _PARSERS.get(info.metavar, parse_count)

    def number(value: str | int) -> int:
        try:
            found = parse(value) if isinstance(value, str) else value
        except ValueError as error:
            raise typer.BadParameter(f"{value!r} is not a whole number: {error}") from None
        if (info.min is not None and found < info.min) or (
            info.max is not None and found > info.max
        ):
            raise typer.BadParameter(f"{found} is not in the range {_bounds(info)}")
        if info.max is None and found > highest:
            raise typer.BadParameter(f"{found} is too large: the limit is {highest}")
        if found < _LOWEST:
            raise typer.BadParameter(f"{found} is too small: the limit is {_LOWEST}")
        return found

    return number
