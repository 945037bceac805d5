"""The flags with which scan, count, export and watch take one key or a range for their prefix."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Annotated, Any, NamedTuple

from zraft.advice import suggest
from zraft.cli.kv_text.values import excerpt
from zraft.cli.parameters import option, switch
from zraft.cli.shared.values import to_bytes
from zraft.client.values.key_ranges import KeyRange
from zraft.errors import ControlError, PermissionDenied

Exact = Annotated[bool, switch("Only the key that is equal to PREFIX.")]
End = Annotated[str | None, option("KEY", "All keys from PREFIX on, before KEY; '' for no end.")]


class Bounds(NamedTuple):
    """The argument PREFIX, with `--exact` and `--end`."""

    prefix: str
    exact: bool = False
    end: str | None = None

    def keys(self) -> bytes | KeyRange:
        """Return the argument for the client's methods; ControlError."""
        start = to_bytes(self.prefix)
        if self.end is None:
            return KeyRange(start) if self.exact else start
        if self.exact:
            raise ControlError("--exact excludes --end", try_="leave out one of them")
        return KeyRange(start, to_bytes(self.end))

    def flags(self) -> dict[str, Any]:
        """Return the flags that were given, for a command line or for JSON."""
        if self.end is not None:
            return {"end": self.end}
        return {"exact": True} if self.exact else {}

    def describe(self) -> str:
        """Return the keys in words; empty for those with a prefix."""
        if self.end is not None:
            before = f' and before "{excerpt(self.end)}"' if self.end else ""
            return f'keys from "{excerpt(self.prefix)}" on{before}'
        return f'the key "{excerpt(self.prefix)}"' if self.exact else ""

    @contextmanager
    def advising(self, verb: str) -> Iterator[None]:
        """Tell a user that may not read a whole prefix how to ask for fewer keys."""
        try:
            yield
        except PermissionDenied as error:
            if self.prefix and not self.flags():
                exact = suggest(verb, self.prefix, exact=True)
                error.advice = (exact + "    # if you may read only this key", *error.advice)
            raise
