"""The option `--before`, and the times of such flags."""

from typing import Annotated

from zraft import clock
from zraft.cli.kv_text.values import excerpt
from zraft.cli.parameters import option
from zraft.errors import ControlError
from zraft.inputs.times import parse_time_us

Before = Annotated[
    str | None, option("TIME", "As it was before 14:05, '2027-01-31 14:05' or 10min ago.")
]


def parse_time(flag: str, text: str) -> int:
    """Return the time of a flag, in microseconds since 1970."""
    try:
        return parse_time_us(text, clock.wall_time_ns() // 1000)
    except ValueError as error:
        raise ControlError(
            f'{flag}: cannot read "{excerpt(text)}" as a time',
            why=str(error),
            try_=f"{flag} 10min   or   {flag} 14:05   or   {flag} '2027-01-31 14:05 +01:00'",
        ) from None
