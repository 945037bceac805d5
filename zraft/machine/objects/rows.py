"""The content of a field between commands: encoded keys and values, in insertion order.

The rows are spread over small dicts, the pages. A snapshot keeps references to the pages, and the
first write to a page after that copies it. So neither freezing nor growing takes long. The garbage
collector has nothing to visit, because everything is bytes.
"""

from bisect import bisect_left
from collections.abc import Iterator
from itertools import chain
from typing import Any
from zlib import crc32

from zraft.machine.table import PARTS, Table

PAGE = 128  # rows


class Rows:
    """An ordered mapping of bytes to bytes, with cheap snapshots. `digest` sums over its rows."""

    def __init__(self) -> None:
        self.count = 0
        self.digest = 0
        self.index: Any = None
        """A lookup index, which the module `keys` builds for some key types."""
        self.journal: list[bytes] | None = None
        """While there is an index: the keys that were added or deleted since it was updated."""
        self._pages: dict[int, dict[bytes, bytes]] = {0: {}}
        self._numbers = [0]  # of the pages, ascending
        self._page_of: Table[int] = Table()
        self._unshared: set[int] = set()  # pages that no snapshot refers to

    def __iter__(self) -> Iterator[bytes]:
        return chain.from_iterable(self._pages.values())

    def __reversed__(self) -> Iterator[bytes]:
        return chain.from_iterable(map(reversed, reversed(self._pages.values())))

    def items(self) -> Iterator[tuple[bytes, bytes]]:
        """Return each key with its value. Nothing may be written until the iterator has ended."""
        return chain.from_iterable(map(dict.items, self._pages.values()))

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""
        number = self._page_of.get(key)
        return None if number is None else self._pages[number][key]

    def put(self, key: bytes, value: bytes) -> None:
        """Change a row in place, or add one at the end."""
        part = self._page_of.parts[hash(key) % PARTS]
        number, seed = part.get(key), crc32(key)
        if number is None:
            number = self._numbers[-1]
            if len(self._pages[number]) >= PAGE:
                number += 1
                self._numbers.append(number)
                self._pages[number] = {}
            part[key] = number
            self.count += 1
            self._note(key)
            self._writable(number)[key] = value
            self.digest += crc32(value, seed)
        else:
            page = self._pages[number] if number in self._unshared else self._writable(number)
            self.digest += crc32(value, seed) - crc32(page[key], seed)
            page[key] = value

    def delete(self, key: bytes) -> None:
        """Remove a row that exists."""
        number = self._page_of.part(key).pop(key)
        page = self._writable(number)
        self.digest -= crc32(page.pop(key), crc32(key))
        self.count -= 1
        self._note(key)
        if len(page) < PAGE // 4:
            self._merge(number)

    def freeze(self) -> Iterator[tuple[bytes, bytes]]:
        """Return the current rows. Later writes do not affect the iterator."""
        self._unshared = set()
        return chain.from_iterable(map(dict.items, list(self._pages.values())))

    def pieces(self) -> list[object]:
        """Return the containers, so that the caller can free them one by one."""
        return [*self._pages.values(), *self._page_of.pieces()]

    def _note(self, key: bytes) -> None:
        if self.journal is not None:
            self.journal.append(key)
            if len(self.journal) > self.count + PAGE:  # a new index would be less work
                self.index = self.journal = None

    def _writable(self, number: int) -> dict[bytes, bytes]:
        if number not in self._unshared:
            self._unshared.add(number)
            self._pages[number] = self._pages[number].copy()
        return self._pages[number]

    def _merge(self, number: int) -> None:
        """Move a sparse page into a neighbour that has room, so that there are few pages."""
        pages, at = self._pages, bisect_left(self._numbers, number)
        for other in self._numbers[max(0, at - 1) : at + 2]:
            if other != number and len(pages[other]) + len(pages[number]) <= PAGE:
                pages[other] = pages[min(other, number)] | pages[max(other, number)]
                for key in pages.pop(number):
                    self._page_of[key] = other
                del self._numbers[at]
                self._unshared.discard(number)
                return
