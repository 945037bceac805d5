"""Django's API for caches, and the backend's settings."""

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cache
from typing import Any, TypeGuard

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.exceptions import ImproperlyConfigured

from zraft.client.sync.client import Client
from zraft.django.budget import MAX_OPERATIONS
from zraft.django.entries import (
    MISSING,
    NEVER_MS,
    Name,
    decode,
    encode,
    is_signed,
    renewed,
    slot_of,
)
from zraft.django.retries import attempts
from zraft.django.space import Space
from zraft.errors import Full
from zraft.machine.kv.commands import Put
from zraft.machine.kv.results import KeyValue

DEFAULT_MAX_BYTES = 32 << 20
MIN_MAX_BYTES = 1 << 20
MAX_ENTRY_BYTES = 1 << 20
MAX_BATCH = MAX_OPERATIONS // 3  # entries, at three operations each


@cache
def _space_of(cluster: str | None, name: str, max_bytes: int, _pid: int) -> Space:
    """Django makes a backend for each thread or task. A fork must not spend its parent's credit."""
    return Space(Client(cluster, lazy=True), name, max_bytes)


class Cache(BaseCache):
    """A backend for Django's `CACHES`. `add` and `incr` are atomic across hosts.

    `LOCATION` is the cache's name, `OPTIONS["MAX_BYTES"]` its budget, and `OPTIONS["CLUSTER"]` its
    cluster. In an outage, each call raises Unavailable or OutcomeUnknown.
    """

    def __init__(self, location: object, params: dict[str, Any]) -> None:
        super().__init__(params)
        name = location or "default"
        if not (isinstance(name, str) and re.fullmatch(r"[\w.-]{1,100}", name, re.ASCII)):
            raise ImproperlyConfigured(  # without the value, because a URL may have a password
                "the LOCATION of zraft.django.Cache is a name, and no address: remove it, or use up"
                ' to 100 letters, digits, ".", "-" and "_". OPTIONS["CLUSTER"] selects a cluster'
            )
        options = dict(params.get("OPTIONS", {}))
        cluster = options.pop("CLUSTER", None)
        max_bytes = options.pop("MAX_BYTES", DEFAULT_MAX_BYTES)
        if options:
            raise ImproperlyConfigured(
                f"the OPTIONS of zraft.django.Cache are CLUSTER and MAX_BYTES: remove {[*options]}"
            )
        if type(max_bytes) is not int or max_bytes < MIN_MAX_BYTES:
            raise ImproperlyConfigured(
                f"MAX_BYTES of zraft.django.Cache must be an integer of {MIN_MAX_BYTES} or more,"
                f" not {max_bytes!r}"
            )
        self._which = cluster, name, max_bytes
        self._max_entry_bytes = min(MAX_ENTRY_BYTES, max_bytes // 16)

    @property
    def _space(self) -> Space:
        return _space_of(*self._which, os.getpid())

    def _slot(self, key: Any, version: int | None) -> bytes:
        return slot_of(self._space.entries, self.make_and_validate_key(key, version))

    def _deadline_ms(self, timeout: Any) -> int:
        timeout = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        if timeout is None:
            return NEVER_MS
        return int(min(NEVER_MS, self._space.now_ms() + 1000 * timeout)) if timeout > 0 else 0

    def _entry(self, slot: bytes, value: Any, deadline_ms: int) -> Put | None:
        """Return a new entry; None if it is too large."""
        return self._unless_too_large(encode(slot, value, deadline_ms))

    def _unless_too_large(self, entry: Put) -> Put | None:
        return entry if Name.of(entry.key).size_bytes <= self._max_entry_bytes else None

    def _has_expired(self, item: KeyValue) -> bool:
        return Name.of(item.key).deadline_ms <= self._space.now_ms()

    def _value(self, item: KeyValue | None) -> Any:
        return MISSING if item is None or self._has_expired(item) else decode(item)

    def _has_value(self, item: KeyValue | None) -> TypeGuard[KeyValue]:
        """Unlike `_value`, this works after a deploy has moved the value's class."""
        return item is not None and not self._has_expired(item) and is_signed(item)

    def _batches(self, entries: Mapping[bytes, Put]) -> Iterator[dict[bytes, Put]]:
        """Split entries into transactions, each of them no larger than the largest entry."""
        batch: dict[bytes, Put] = {}
        batch_bytes = 0
        for slot, entry in entries.items():
            size_bytes = Name.of(entry.key).size_bytes
            if len(batch) == MAX_BATCH or batch_bytes + size_bytes > self._max_entry_bytes:
                yield batch
                batch, batch_bytes = {}, 0
            batch[slot] = entry
            batch_bytes += size_bytes
        if batch:
            yield batch

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        """Return a key's value, or `default`."""
        value = self._value(self._space.read(self._slot(key, version)))
        return default if value is MISSING else value

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        """Return the values of those keys that exist."""
        slots = {key: self._slot(key, version) for key in keys}
        values = map(self._value, self._space.read_many([*slots.values()]))
        return {key: one for key, one in zip(slots, values, strict=True) if one is not MISSING}

    def has_key(self, key: Any, version: int | None = None) -> bool:
        """Return whether a key has a value."""
        return self._has_value(self._space.read(self._slot(key, version)))

    def set(
        self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> None:
        """Store a value. If it is too large, or the store is full, delete the key's old value."""
        self._store({self._slot(key, version): value}, timeout)

    def set_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        """Store values as `set` does. Return the keys of those that could not be stored."""
        keys = {self._slot(key, version): key for key in data}
        failed = self._store({slot: data[key] for slot, key in keys.items()}, timeout)
        return [keys[slot] for slot in failed]

    def _store(self, values: Mapping[bytes, Any], timeout: Any) -> list[bytes]:
        """Store values in their slots. Return the slots that were emptied instead."""
        if not (deadline_ms := self._deadline_ms(timeout)):
            self._space.delete_prefixes(values)
            return []
        made = {slot: self._entry(slot, value, deadline_ms) for slot, value in values.items()}
        failed = [slot for slot, entry in made.items() if entry is None]
        for batch in self._batches({slot: entry for slot, entry in made.items() if entry}):
            try:
                self._space.write([*batch.values()])
            except Full:
                failed += batch
        self._space.delete_prefixes(failed)
        return failed

    def add(
        self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> bool:
        """Store a value unless the key has one, atomically. Return whether it was stored."""
        slot = self._slot(key, version)
        for _ in attempts():
            if self._has_value(item := self._space.read(slot)):
                return False
            if (entry := self._entry(slot, value, self._deadline_ms(timeout))) is None:
                return False
            if self._space.replace(slot, item, entry):
                break
        return True

    def get_or_set(
        self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> Any:
        """Return a key's value, or add and return `default`. A full store only leaves it out."""
        if (value := self.get(key, MISSING, version)) is not MISSING:
            return value
        value = default() if callable(default) else default
        with suppress(Full):
            self.add(key, value, timeout, version)
        return self.get(key, value, version)  # a rival may have added its own first

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """Give a key a new timeout. Return whether it exists."""
        if not (deadline_ms := self._deadline_ms(timeout)):
            return self.delete(key, version)  # which a full store allows
        slot = self._slot(key, version)
        for _ in attempts():
            if not self._has_value(item := self._space.read(slot)):
                return False
            if (entry := self._unless_too_large(renewed(slot, item, deadline_ms))) is None:
                return False
            if self._space.replace(slot, item, entry):
                break
        return True

    def incr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        """Add to a key's value atomically, and return the sum. The key keeps its deadline."""
        slot = self._slot(key, version)
        for _ in attempts():
            item = self._space.read(slot)
            if item is None or (value := self._value(item)) is MISSING:
                raise ValueError(f"Key '{key}' not found")
            if type(value) is int and type(delta) is int and delta == 1:
                if (growth := self._space.add_one(item)) is not None:
                    return value + growth
            elif (entry := self._entry(slot, value + delta, Name.of(item.key).deadline_ms)) is None:
                raise ValueError(f"The value of key '{key}' would be too large for the cache")
            elif self._space.replace(slot, item, entry):
                break
        return value + delta

    def delete(self, key: Any, version: int | None = None) -> bool:
        """Delete a key. Return whether it existed."""
        return self._space.delete(self._slot(key, version))

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        """Delete keys."""
        self._space.delete_prefixes([self._slot(key, version) for key in keys])

    def clear(self) -> None:
        """Delete all keys of this `LOCATION`, whatever their `KEY_PREFIX`."""
        self._space.delete_prefixes([self._space.entries])

    # Django's own `aincr` is a get and a set, which loses counts. Its `a…_many` go key by key.

    async def aincr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        """See `incr`."""
        return await sync_to_async(self.incr)(key, delta, version)

    async def aget_or_set(
        self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> Any:
        """See `get_or_set`. As in Django's, `default` is called in the event loop."""
        if (value := await self.aget(key, MISSING, version)) is not MISSING:
            return value
        value = default() if callable(default) else default
        with suppress(Full):
            await self.aadd(key, value, timeout, version)
        return await self.aget(key, value, version)

    async def aget_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        """See `get_many`."""
        return await sync_to_async(self.get_many)(keys, version)

    async def aset_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        """See `set_many`."""
        return await sync_to_async(self.set_many)(data, timeout, version)

    async def adelete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        """See `delete_many`."""
        await sync_to_async(self.delete_many)(keys, version)
