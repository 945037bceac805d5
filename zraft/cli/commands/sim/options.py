"""What the simulator's commands and the explorer's share."""

import contextlib

from zraft.cli.errors import usage_error
lazy from zraft.testing.planted_bugs.catalog import PLANTED_BUGS, planted

COUNTEREXAMPLE = "counterexample.txt"  # in the directory of a search


def with_bug(broken: str | None) -> contextlib.AbstractContextManager[object]:
    """Return the context in which the bug of `--break`, if any, is planted."""
    if broken is None:
        return contextlib.nullcontext()
    if broken not in PLANTED_BUGS:
        raise usage_error(f'--break: no bug "{broken}"', PLANTED_BUGS, broken)
    return planted(broken)
