"""The type of all integer parameters on the command line, with units and a range.

Verbs declare plain `int` parameters. The metavar chooses the units: BYTES takes `64 KiB`, PERCENT
takes `90%`, and any other takes `10k`. Where a verb gives no bound, a number has to fit into the
64 bits that the protocol has for it.
"""

from __future__ import annotations

from typing import Any

from typer._click.types import IntParamType, IntRange  # typer exports no types; see ADR 5

from zraft.inputs.units import parse_count, parse_percentage, parse_size

_PARSERS = {"BYTES": parse_size, "PERCENT": parse_percentage}
_LOWEST, _HIGHEST = -(2**63), 2**63 - 1
_HIGHEST_SEED = 2**64 - 1


class IntWithUnits(IntRange):
    """An integer parameter that accepts units, such as `10k` or `64 KiB`."""

    def __init__(self, parameter: Any) -> None:
        super().__init__(getattr(parameter.type, "min", None), getattr(parameter.type, "max", None))
        self._parse = _PARSERS.get(parameter.metavar, parse_count)
        self._highest = _HIGHEST_SEED if parameter.name == "seed" else _HIGHEST

    def convert(self, value: Any, param: Any, ctx: Any) -> Any:
        """Return the number; raise typer's BadParameter if it is none, or out of range."""
        try:
            number = self._parse(value) if isinstance(value, str) else value
        except ValueError as error:
            self.fail(f"{value!r} is not a whole number: {error}", param, ctx)
        super().convert(number, param, ctx)
        if self.max is None and number > self._highest:
            self.fail(f"{number} is too large: the limit is {self._highest}", param, ctx)
        if number < _LOWEST:
            self.fail(f"{number} is too small: the limit is {_LOWEST}", param, ctx)
        return number

    def _describe_range(self) -> str:
        return "" if self.min is None and self.max is None else super()._describe_range()


def accept_units(parameters: list[Any]) -> None:
    """Make each `int` parameter a `IntWithUnits`."""
    for parameter in parameters:
        if isinstance(parameter.type, IntParamType):
            parameter.type = IntWithUnits(parameter)
