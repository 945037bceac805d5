"""The flags that `zraft kv` and `zraft lease` share, and the lazy loading of verbs."""

import importlib
from collections.abc import Mapping
from typing import Annotated, Any, ClassVar, cast

import typer
from typer.main import get_group

from zraft.cli.durations import parse_duration_ms
from zraft.cli.errors import usage_error
from zraft.cli.kv_text.values import ReadOptions
from zraft.cli.options import ZraftGroup
from zraft.cli.parameters import argument, option, switch
from zraft.errors import ControlError
from zraft.inputs import units
lazy from zraft.client.values.arguments import MAX_TTL_S, ReadConsistency

LEVELS = ("linearizable", "lease", "stale")

Key = Annotated[str, argument("KEY")]
Prefix = Annotated[str, argument("[PREFIX]", "Only keys that start with this (default: all).")]
At = Annotated[
    str | None, option("NODE", "Use only this node, by name or role.", names="--at --from")
]
RequestId = Annotated[
    str | None, option("ID", "Repeat the write with this id. It is applied at most once.")
]
Encoding = Annotated[str | None, option("KIND", "Encoding of values: utf8, base64, hex or raw.")]
Level = Annotated[
    str,
    option(
        "LEVEL",
        "linearizable: the latest value. lease: the same, faster, but trusts clocks. stale: "
        "whatever the node has.",
        names="--consistency",
    ),
]
Revision = Annotated[
    int, option("N", "Read the store as of this revision.", names="--revision --rev", min=0)
]
Bound = Annotated[
    str | None, option("TIME", "With stale: fail if the value may be older, e.g. 500ms.")
]
Limit = Annotated[int | None, option("N", "Show at most N keys; say if more are left.", min=1)]
KeysOnly = Annotated[bool, switch("Show only the keys, without values.")]


def read_options(revision: int, consistency: str, max_staleness: str | None) -> ReadOptions:
    """Check `--revision`, `--consistency` and `--max-staleness`."""
    if consistency not in LEVELS:
        raise usage_error(f'--consistency: no level "{consistency}"', LEVELS, consistency)
    level = cast("ReadConsistency", consistency)
    if max_staleness is None:
        return ReadOptions(revision, level)
    if level != "stale":
        raise ControlError(
            f"--max-staleness does not work with --consistency {level}",
            why="it limits the age of stale reads; other reads always return the latest value",
            try_="--consistency stale --max-staleness 2s",
        )
    return ReadOptions(revision, level, parse_duration_ms(max_staleness, "--max-staleness") / 1000)


def parse_ttl_ms(text: str, flag: str) -> int:
    """Return a time to live, which is never zero, and may be longer than other durations."""
    try:
        ttl_ms = units.parse_duration_ms(text)
    except ValueError:
        return parse_duration_ms(text, flag)  # raises the standard error for a duration
    if ttl_ms > 1000 * MAX_TTL_S:
        raise ControlError(f'{flag}: "{text}" is too long', why="the limit is 31 years")
    if ttl_ms == 0:
        raise ControlError(f"{flag}: a time to live cannot be zero", try_=f"{flag} 30s")
    return ttl_ms


class StoreGroup(ZraftGroup):
    """A command group that loads large verbs lazily."""

    modules: ClassVar[Mapping[str, str]] = {}
    """For each verb that is loaded on first use, the module of `zraft.cli` whose `verbs` has it."""

    def list_commands(self, ctx: Any) -> list[str]:
        """Return all verbs, without loading any."""
        return [*self.commands, *self.modules]

    def get_command(self, ctx: Any, cmd_name: str) -> Any:
        """Return a verb, or None."""
        if cmd_name not in self.modules:
            return super().get_command(ctx, cmd_name)
        module = importlib.import_module(f"zraft.cli.commands.kv.{self.modules[cmd_name]}")
        return get_group(module.verbs).commands[cmd_name]


def verb_group() -> typer.Typer:
    """Return the Typer app for the verbs of a module in `StoreGroup.modules`."""
    return typer.Typer(add_completion=False, rich_markup_mode=None)
