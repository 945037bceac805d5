"""Writing the keys with a prefix as JSON Lines, all at one revision.

    {"schema":"zraft.kv.export/1","revision":42,"prefix":""}
    {"key":"a","value":"1"}
    {"key":"/w==","key_encoding":"base64","value":"AP8=","encoding":"base64"}
    {"key":"w1","value":"up","lease":"000000000000001f","left_ms":27400}
    {"end":true,"keys":3}

The last line is written only after every key, so `kv import` recognises a file that was cut off.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple

from zraft.cli.kv_text.calls import call_each
from zraft.cli.kv_text.dumps import SCHEMA
from zraft.cli.kv_text.listing import Listing
from zraft.cli.kv_text.values import ReadOptions, encode_text, format_lease, key_fields
from zraft.client.values.arguments import read_level
from zraft.errors import Unsupported
from zraft.machine.kv.commands import encode_get, encode_lease_query
from zraft.machine.kv.results import KeyValue, decode_get_result, decode_lease_facts
from zraft.protocol.results import to_json
from zraft.protocol.turns import LEADERS_LEASE
from zraft.system.filesystem import replacing
from zraft.system.interrupts import exit_on_signals
lazy from zraft.client.sync.client import Client

MAX_KNOWN_LEASES = 10_000
MAX_LEASE_CHANGES = 20
"""How often a key's lease may change during the lookup before its TTL counts as unknown."""
_AFTER_MOST_KEYS = b"\xff" * 16  # a lease may also have keys that the export's user may not read


class Exporter:
    """Turns the pages of a listing into the lines of an export."""

    def __init__(
        self, listing: Listing, expiries: Expiries, prefix: str, progress: Callable[[str], None]
    ) -> None:
        self._progress = progress
        self._listing = listing
        self._expiries = expiries
        self._prefix = prefix

    def save(self, path: Path) -> None:
        """Write a file that appears only when it is whole; a pipe or a device gets a stream."""
        if path.exists() and not path.is_file():
            with path.open("wb") as stream:
                self.write(self._listing.stream(), stream.write)
            return

        def attempt() -> None:
            with exit_on_signals(), replacing(path.resolve(), temporary=".zraft-export-*") as write:
                self.write(self._listing.pages(), write)

        self._listing.retrying(attempt)

    def write(self, pages: Iterator[list[KeyValue]], write: Callable[[bytes], object]) -> None:
        """Write the header, the keys and the last line."""
        first = next(pages, [])  # it determines the revision
        listing, count = self._listing, 0
        write(_lines([{"schema": SCHEMA, "revision": listing.revision, "prefix": self._prefix}]))
        for whole in chain([first], pages):
            if listing.is_mixed:
                raise Unsupported(
                    "the export is incomplete: the store changed while it was read",
                    why="reading an earlier revision needs zraft 0.4.0 on all members",
                    try_="upgrade all members, or stop the writers and export again",
                )
            # Under a new lease, the leader's key would block the writers of its database.
            page = [item for item in whole if item.lease != LEADERS_LEASE]
            expiries = self._expiries.of(page)
            write(_lines(_record(item, expiries.get(item.key)) for item in page))
            count += len(page)
            self._progress(f"exported {count:,} keys")
        write(_lines([{"end": True, "keys": count}]))


class Expiry(NamedTuple):
    """A key's lease and its remaining time: 0 if the key has expired, None if unknown."""

    lease: int
    left_ms: int | None


class Expiries:
    """A lookup of the expiry of keys. Leases have no history, so it reads their current state."""

    def __init__(self, client: Client, options: ReadOptions, at: str | None) -> None:
        level = read_level(options.consistency, options.max_staleness)
        self._ask = partial(call_each, client, level=level, at=at)
        self._left_ms: dict[int, int | None] = {}  # None: the lease has expired

    def of(self, page: list[KeyValue]) -> dict[bytes, Expiry]:
        """Return the expiry of each key that has a lease.

        A put with a ttl revokes the key's former lease. A key that was refreshed like this after
        the export's revision is alive, so it gets the lease that it has now.
        """
        found: dict[bytes, Expiry] = {}
        items = [item for item in page if item.lease]
        for _ in range(MAX_LEASE_CHANGES):
            self._look_up({item.lease for item in items})
            found |= {item.key: Expiry(item.lease, self._left_ms[item.lease]) for item in items}
            ended = [item for item in items if found[item.key].left_ms is None]
            items = []
            answers = self._ask([encode_get(item.key) for item in ended])
            for item, answer in zip(ended, answers, strict=True):
                now = decode_get_result(answer.body).item
                if now is None or now.create_revision != item.create_revision:
                    found[item.key] = Expiry(item.lease, 0)
                elif now.lease:
                    items.append(now)
        return found

    def _look_up(self, leases: set[int]) -> None:
        if len(self._left_ms) > MAX_KNOWN_LEASES:
            self._left_ms.clear()
        unknown = sorted(leases.difference(self._left_ms))
        answers = self._ask([encode_lease_query(lease, _AFTER_MOST_KEYS) for lease in unknown])
        for lease, answer in zip(unknown, answers, strict=True):
            facts = decode_lease_facts(answer.body).facts
            self._left_ms[lease] = facts.left_ms if facts else None


def _record(item: KeyValue, expiry: Expiry | None) -> dict[str, Any]:
    record = key_fields(item.key)
    record["value"], encoding = encode_text(item.value, None)
    if encoding != "utf8":
        record["encoding"] = encoding
    if expiry:
        record |= {"lease": format_lease(expiry.lease), "left_ms": expiry.left_ms}
    return record


def _lines(records: Iterable[dict[str, Any]]) -> bytes:
    return "".join(f"{to_json(record)}\n" for record in records).encode()
