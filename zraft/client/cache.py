"""`client.cache`: the keys with a prefix, as a mapping in your process that follows the store.

Background work reads the keys once, then watches them. It never changes a copy that readers may
hold, but replaces it. So readers in any thread need no lock, and never see half a transaction.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, ItemsView, Iterable, Iterator, Mapping, ValuesView
from contextlib import suppress
from types import MappingProxyType
from typing import TYPE_CHECKING, NamedTuple, Self

from zraft import clock
from zraft.client.aio.prefixes import read_all
from zraft.client.keeping import Job, Work
from zraft.errors import Compacted, RequestError
from zraft.machine.kv_results import ChangesResult, KeyValue

if TYPE_CHECKING:
    from zraft.client.aio.kv import AsyncKvClient
    from zraft.client.aio.requests import AsyncRequests

RETRY_S = 0.25  # some refusals come at once, such as that of a revoked key


class _Copy(NamedTuple):
    values: dict[str, bytes]
    revision: int
    heard_ms: int


class Cache(Mapping[str, bytes]):
    """A read-only mapping of the keys with a prefix; its keys are what follows the prefix.

        config = client.cache("config/")
        config["db/url"]

    Reading it sends nothing. It always shows what the store was at `revision`, and never goes back.
    It lags behind the store, usually by milliseconds, so your own write may not be there yet.

    If this process is paused or cut off, the mapping keeps its content, `age` grows, and it catches
    up afterwards by itself. A clock that jumps changes nothing. Since it may be outdated, do not
    base a write on it unless a transaction checks the value again.

    Each batch of changes copies the table: this is for thousands of keys, not for millions.
    """

    def __init__(
        self,
        prefix: bytes,
        revision: int,
        items: Iterable[KeyValue],
        run_in_background: Callable[[Work], Job],
    ) -> None:
        """Begin with the keys as they were at a revision, and follow the store from there."""
        self._prefix = prefix
        self._copy = self._copy_of(revision, items)
        self._job = run_in_background(self._follow)

    @property
    def revision(self) -> int:
        """The revision of the store that the mapping shows."""
        return self._copy.revision

    @property
    def age(self) -> float:
        """Seconds since a node last answered: about two at most, while the cluster is in reach."""
        return (clock.now_ms() - self._copy.heard_ms) / 1000

    def snapshot(self) -> Mapping[str, bytes]:
        """Return a mapping that no longer changes, to read several keys at one revision."""
        return MappingProxyType(self._copy.values)

    def close(self) -> None:
        """Stop following the store. Closing the client does that, too."""
        self._job.cancel()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __getitem__(self, key: str) -> bytes:
        return self._copy.values[key]

    def __iter__(self) -> Iterator[str]:
        return iter(self._copy.values)

    def __len__(self) -> int:
        return len(self._copy.values)

    def __repr__(self) -> str:
        return f"<zraft cache at revision {self.revision}: {self._copy.values!r}>"

    def items(self) -> ItemsView[str, bytes]:
        """Return the keys and values of one revision."""
        return self._copy.values.items()

    def values(self) -> ValuesView[bytes]:
        """Return the values of one revision."""
        return self._copy.values.values()

    async def _follow(self, client: AsyncRequests) -> None:
        while True:
            with suppress(RequestError):  # `age` tells the program
                await self._listen(client.kv)
            await asyncio.sleep(RETRY_S)

    async def _listen(self, kv: AsyncKvClient) -> None:
        try:
            async for changes in kv.changes(self._prefix, from_revision=self.revision + 1):
                self._copy = self._changed(changes)
        except Compacted:
            self._copy = self._copy_of(*await read_all(kv, self._prefix))

    def _copy_of(self, revision: int, items: Iterable[KeyValue]) -> _Copy:
        values = {self._name(item.key): item.value for item in items}
        return _Copy(values, revision, clock.now_ms())

    def _changed(self, changes: ChangesResult) -> _Copy:
        values = dict(self._copy.values) if changes.events else self._copy.values
        for event in changes.events:
            if event.type == "put":
                values[self._name(event.key)] = event.value
            else:
                values.pop(self._name(event.key), None)
        return _Copy(values, max(self.revision, changes.through), clock.now_ms())

    def _name(self, key: bytes) -> str:
        return key.removeprefix(self._prefix).decode(errors="surrogateescape")
