"""Paged reads of all keys with a prefix at one revision, for scan, export and watch."""

from collections.abc import Callable, Iterator
from itertools import islice

from zraft.cli.kv_text.values import ReadOptions
from zraft.client.engine.reasons import (
    Reason,
    reason_of,
)
from zraft.errors import Compacted, InvalidCommand, RequestError
from zraft.machine.kv.results import KeyValue, RangeResult
lazy from zraft.client.sync.kv import KvClient
lazy from zraft.client.values.key_ranges import KeyRange

ATTEMPTS = 5
HELD_PAGES = 8
"""Pages that are read before the first is printed. Until then, a compaction costs only a retry."""


class Listing:
    """The keys with a prefix. The attributes describe the pages that have been read."""

    revision: int
    last: RangeResult
    """The last answer, which names the node."""
    count: int
    more: bool
    """Whether the limit left keys out."""
    is_mixed: bool
    """Whether the store changed between two pages, and has no history to read the rest from."""

    def __init__(
        self,
        kv: KvClient,
        prefix: bytes | KeyRange,
        options: ReadOptions,
        at: str | None,
        *,
        limit: int | None = None,
        keys_only: bool = False,
    ) -> None:
        self._kv = kv
        self._prefix = prefix
        self._options = options
        self._at = at
        self._limit = limit
        self._keys_only = keys_only

    def stream(self) -> Iterator[list[KeyValue]]:
        """Yield the pages for printing: start again if that is still possible, else fail."""

        def begin() -> tuple[list[list[KeyValue]], Iterator[list[KeyValue]]]:
            pages = self.pages()
            return list(islice(pages, HELD_PAGES)), pages

        held, rest = self.retrying(begin)
        yield from held
        try:
            yield from rest
        except Compacted as error:
            error.what = (
                f"the output is incomplete: revision {self.revision} was compacted after "
                f"{self.count:,} keys"
            )
            error.why = "the remaining keys could only be read at another revision"
            error.advice = ("run the command again", "raise the history limits in [store]")
            raise
        except RequestError as error:
            error.what = f"the output is incomplete after {self.count:,} keys: {error.what}"
            raise

    def retrying[Result](self, read: Callable[[], Result]) -> Result:
        """Call `read`, which prints nothing, again if its revision is compacted meanwhile."""
        for _ in range(ATTEMPTS - 1):
            try:
                return read()
            except (Compacted, InvalidCommand) as error:
                # A stale read may continue at a node that is behind the one of the first page.
                is_behind = reason_of(error) is Reason.IN_THE_FUTURE
                is_transient = isinstance(error, Compacted) or is_behind
                if self._options.revision or not is_transient:
                    raise
        return read()

    def pages(self) -> Iterator[list[KeyValue]]:
        """Read from the start, and yield each page that has keys."""
        self.revision, self.count = self._options.revision, 0
        self.more = self.is_mixed = False
        is_pinned = bool(self.revision)
        for page in self._kv.pages(
            self._prefix,
            # One key beyond the limit: at a past revision, `more` may count keys that were deleted.
            limit=None if self._limit is None else self._limit + 1,
            keys_only=self._keys_only,
            at=self._at,
            **self._options._asdict(),
        ):
            self.last, self.revision = page, self.revision or page.revision
            if page.revision != self.revision and not (is_pinned or self.is_mixed):
                is_pinned = self._has_history()
                self.is_mixed = not is_pinned
            items = page.items if self._limit is None else page.items[: self._limit - self.count]
            self.more = len(items) < len(page.items)
            if items:
                yield items
            self.count += len(items)

    def _has_history(self) -> bool:
        """Return whether the store can read a past revision, which it cannot below level 4."""
        options = self._options._replace(revision=self.revision)
        # The probe reads the listing's own keys, which may be all that its user may read.
        probe = self._kv.pages(
            self._prefix, limit=1, keys_only=True, at=self._at, **options._asdict()
        )
        try:
            next(probe)
        except InvalidCommand as error:
            if reason_of(error) is Reason.NOT_KEPT:
                return False
            raise
        return True
