"""A sorted set of keys, with fast bulk insertion and removal.

The keys are spread over runs of about `RUN` neighbours. A single key costs two binary searches, and
moves only its neighbours. A range of keys is cut out run by run, so that 10,000 of a million take
less than a millisecond.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator, Sequence
from itertools import islice

RUN = 1000
_GOLDEN_RATIO = 1.618033988749895


class KeyOrder:
    """A sorted set of byte strings, stored as a list of sorted runs."""

    __slots__ = ("_lasts", "_runs", "_sizes")

    def __init__(self, keys: Sequence[bytes] = ()) -> None:
        """Start with keys that are in order."""
        self._runs = [list(keys[at : at + RUN]) for at in range(0, len(keys), RUN)]
        self._lasts = [run[-1] for run in self._runs]
        self._sizes = [len(run) for run in self._runs]  # to count without visiting each run

    def __len__(self) -> int:
        return sum(self._sizes)

    def __bool__(self) -> bool:
        return bool(self._runs)

    def __contains__(self, key: bytes) -> bool:
        at, position = self._locate(key)
        return at < len(self._runs) and self._runs[at][position] == key

    def __iter__(self) -> Iterator[bytes]:
        return self.range(b"", b"")

    def first(self) -> bytes | None:
        """Return the smallest key, or None if there is none."""
        return self._runs[0][0] if self._runs else None

    def intern(self, key: bytes) -> bytes:
        """Return the set's own object for a key, or else the key."""
        at = bisect_left(self._lasts, key)
        if at == len(self._runs):
            return key
        run = self._runs[at]
        own = run[bisect_left(run, key)]
        return own if own == key else key

    def pieces(self) -> list[list[bytes]]:
        """Return all runs, so that you can free them one by one after the order is gone."""
        return [*self._runs]

    def append(self, key: bytes) -> None:
        """Add a key that comes after all others."""
        if self._runs and len(self._runs[-1]) < RUN:
            self._runs[-1].append(key)
            self._lasts[-1] = key
            self._sizes[-1] += 1
        else:
            self._runs.append([key])
            self._lasts.append(key)
            self._sizes.append(1)

    def extend(self, keys: Sequence[bytes]) -> None:
        """Add from 1 to `RUN` sorted keys that come after all others."""
        self.append(keys[0])
        self._runs[-1] += keys[1:]
        self._lasts[-1], self._sizes[-1] = keys[-1], len(self._runs[-1])

    def add(self, key: bytes) -> None:
        """Add a key that is not in the set."""
        lasts = self._lasts
        at = bisect_left(lasts, key)
        if at == len(lasts):  # after all others, as with ascending keys
            if at == 0:
                self._runs.append([])
                self._sizes.append(0)
                lasts.append(key)
            else:
                at -= 1
                lasts[at] = key
        run = self._runs[at]
        insort(run, key)
        self._sizes[at] += 1
        if len(run) > 2 * RUN:
            self._split(at)

    def merge(self, keys: Sequence[bytes]) -> None:
        """Add sorted keys that are not in the set. This is cheap for adjacent keys."""
        runs, lasts, begin = self._runs, self._lasts, 0
        if keys and not runs:
            runs.append([])
            lasts.append(b"")
            self._sizes.append(0)
        while begin < len(keys):
            at = min(bisect_left(lasts, keys[begin]), len(lasts) - 1)
            is_last = at == len(lasts) - 1
            end = len(keys) if is_last else bisect_right(keys, lasts[at], begin)
            run = runs[at]
            if end - begin <= 1 + RUN // 20:  # sorting would compare every key of the run
                for key in keys[begin:end]:
                    insort(run, key)
            else:
                run += keys[begin:end]
                run.sort()
            lasts[at], self._sizes[at] = run[-1], len(run)
            if len(run) > 2 * RUN:
                self._split(at)
            begin = end

    def _split(self, at: int) -> None:
        run = self._runs[at]
        parts = [run[begin : begin + RUN] for begin in range(0, len(run), RUN)]
        self._runs[at : at + 1] = parts
        self._lasts[at : at + 1] = [part[-1] for part in parts]
        self._sizes[at : at + 1] = map(len, parts)

    def remove(self, key: bytes) -> None:
        """Remove a key that is in the set."""
        at = bisect_left(self._lasts, key)
        run = self._runs[at]
        del run[bisect_left(run, key)]
        if run:
            self._lasts[at], self._sizes[at] = run[-1], len(run)
        else:
            del self._runs[at], self._lasts[at], self._sizes[at]

    def cut(self, start: bytes, end: bytes, most: int) -> list[bytes]:
        """Remove up to `most` keys from the start of a range, and return them."""
        keys = list(islice(self.range(start, end), most))
        if keys:
            first = bisect_left(self._lasts, keys[0])
            last = bisect_left(self._lasts, keys[-1])
            head, tail = self._runs[first], self._runs[last]
            left = head[: bisect_left(head, keys[0])] + tail[bisect_right(tail, keys[-1]) :]
            self._runs[first : last + 1] = [left] if left else []
            self._lasts[first : last + 1] = left[-1:]
            self._sizes[first : last + 1] = [len(left)] if left else []
        return keys

    def range(self, start: bytes, end: bytes) -> Iterator[bytes]:
        """Yield the keys from `start` on, up to `end` (excluded; empty: all).

        Do not change the keys meanwhile.
        """
        for at in range(bisect_left(self._lasts, start), len(self._runs)):
            run = self._runs[at]
            begin = bisect_left(run, start)
            if end and run[-1] >= end:
                yield from run[begin : bisect_left(run, end)]
                return
            yield from run[begin:] if begin else run

    def after(self, key: bytes, most: int) -> list[bytes]:
        """Return the first `most` keys that are greater than `key`."""
        at, begin = self._locate(key + b"\0")
        keys: list[bytes] = []
        while len(keys) < most and at < len(self._runs):
            keys += self._runs[at][begin : begin + most - len(keys)]
            at, begin = at + 1, 0
        return keys

    def count(self, start: bytes, end: bytes) -> int:
        """Return how many keys `range` would yield."""
        if end and end <= start:
            return 0
        first, before = self._locate(start)
        last, until = self._locate(end) if end else (len(self._runs), 0)
        return sum(self._sizes[first:last]) - before + until

    def sample(self, start: bytes, end: bytes, most: int) -> Iterator[tuple[bytes, int]]:
        """Cut a range into equal parts, and yield a key of each, with the part's number of keys."""
        left = self.count(start, end)
        step, (at, position) = -(-left // most), self._locate(start)
        while left:
            size = min(step, left)
            # Equal distances could match a period in the data. Multiples of this number cannot.
            offset = int(left // step * _GOLDEN_RATIO % 1 * size)
            position += offset
            while position >= self._sizes[at]:
                at, position = at + 1, position - self._sizes[at]
            yield self._runs[at][position], size
            position, left = position + size - offset, left - size

    def _locate(self, key: bytes) -> tuple[int, int]:
        """Return the run where a key is or would be, and how many of its keys are smaller."""
        at = bisect_left(self._lasts, key)
        return at, bisect_left(self._runs[at], key) if at < len(self._runs) else 0
