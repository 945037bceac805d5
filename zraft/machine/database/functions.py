"""Replaces the functions of SQL whose results would differ from node to node.

They are replaced, and not left to the authorizer, because that is not asked about a DEFAULT.
"""

import sqlite3
from functools import lru_cache, partial
from typing import Any, NoReturn

from zraft import clock
from zraft.machine.base import Ctx, stamp_of, stamped
from zraft.machine.database.rules import Rules

REFUSED = {
    "total_changes": (0,),
    "sqlite_version": (0,),
    "sqlite_source_id": (0,),
    "fts5_source_id": (0,),
    "sqlite_compileoption_get": (1,),
    "sqlite_compileoption_used": (1,),
    "sqlite_offset": (1,),
    "load_extension": (1, 2),
    "fts3_tokenizer": (1, 2),
}
"""Each with the numbers of its arguments."""

_TIMES = dict.fromkeys(("date", "time", "datetime", "julianday", "unixepoch"), range(1))
_TIMES |= {"strftime": range(1, 2), "timediff": range(2)}  # which arguments are times
_CURRENT = {"current_date": "date", "current_time": "time", "current_timestamp": "datetime"}
_NOW = frozenset({"now", "subsec", "subsecond"})
_INITIALS = frozenset("nNsSlLuU") | {bytes([code]) for code in b"nNsSlLuU"}  # of the special words
_TEXTS = (str, bytes)
_KEPT_TIMES = 64
_NO_CLOCK = "read the clock in SQL, which differs from node to node; pass the time as an argument"


class Functions:
    """Takes chance and the time from `Ctx`. Below level 8 it has no time, and that is refused."""

    def __init__(self, sqlite: sqlite3.Connection, rules: Rules) -> None:
        self.ctx = Ctx(0, 0, 0)
        self._rules = rules
        self._max_bytes = sqlite.getlimit(sqlite3.SQLITE_LIMIT_LENGTH)
        self._plain = sqlite3.connect(":memory:", check_same_thread=False)  # has the originals
        self._plain_cursor = self._plain.cursor()
        self._sqlite = sqlite
        # SQLite computes even a constant cutoff for each row. This cache answers that in C.
        self._cached_time = lru_cache(_KEPT_TIMES, typed=True)(self._time)
        self.forget_times = self._cached_time.cache_clear
        """Call this before each statement: 'now' may have changed."""
        self.are_older = False
        """Whether the functions are those of the levels up to 8."""
        self.install(older=False)
        for name, counts in REFUSED.items():
            for count in counts:
                sqlite.create_function(name, count, partial(self._refuse, name))

    def install(self, *, older: bool) -> None:
        """Choose the functions of chance and time. No statement may be running."""
        self.are_older = older
        create = self._sqlite.create_function
        create("random", 0, self._older_random if older else self._random)
        create("randomblob", 1, self._older_randomblob if older else self._randomblob)
        # None is declared deterministic, so SQLite refuses them in an index or a generated column.
        # There, a stored value 'now' would also fail zraft's own scans.
        time = self._older_time if older else self._cached_time
        for name in _TIMES:
            create(name, -1, partial(time, name))
        for name, same in _CURRENT.items():
            create(name, 0, partial(time, same))

    def _random(self) -> int:
        """Draw as `randrange(1 - 2**63, 2**63)` does, only faster. abs() takes each of them."""
        while (bits := self.ctx.random.getrandbits(64)) == 2**64 - 1:
            pass
        return bits + (1 - 2**63)

    def _randomblob(self, size: Any) -> bytes:
        if type(size) is not int:
            size = self._plain.execute("SELECT CAST(? AS INTEGER)", (size,)).fetchone()[0] or 0
        if size > self._max_bytes:
            raise OverflowError  # which sqlite3 reports as SQLITE_TOOBIG
        return self.ctx.random.randbytes(max(1, size))

    def _time(self, name: str, *arguments: Any) -> Any:
        """Call the original, with the call's time for 'now'. This may run for each row."""
        if len(arguments) == _TIMES[name].start:
            arguments += ("now",)
        for value in arguments:
            if type(value) in _TEXTS and value[:1] in _INITIALS:
                arguments = self._without_clock(name, arguments)
                break
        select = f"SELECT {name}({('?,' * len(arguments))[:-1]})"
        return self._plain_cursor.execute(select, arguments).fetchone()[0]

    def _without_clock(self, name: str, given: tuple[object, ...]) -> tuple[object, ...]:
        """Replace the arguments that read the clock, and refuse those that use the time zone."""
        times = _TIMES[name]
        arguments = [*given]
        for position, value in enumerate(given):
            if not isinstance(value, str | bytes):
                continue
            text = value.decode(errors="replace") if isinstance(value, bytes) else value
            word = text.partition("\0")[0].lower()
            if position >= times.stop and word in {"localtime", "utc"}:
                self._rules.refuse(f"used '{word}' in {name}(); the nodes' time zones may differ")
            if position in times and word in _NOW:
                if not (self.ctx.stamp_ms or self._rules.is_local):
                    self._rules.refuse(_NO_CLOCK)
                arguments[position] = self._now()
                if word != "now" and name != "timediff":
                    arguments.insert(position + 1, "subsec")
        return (*arguments,)

    def _now(self) -> str:
        """Return the wall time of the call as SQLite writes times."""
        # A local object has no stamp while a test uses `db` between calls.
        stamp_ms = self.ctx.stamp_ms or stamp_of(clock.wall_time_ns())
        return f"{stamped(self.ctx, stamp_ms).wall_time:%Y-%m-%d %H:%M:%S.%f}"[:-3]

    def _refuse(self, name: str, *_arguments: object) -> NoReturn:
        self._rules.refuse(f"used {name}(), which differs from node to node")

    def close(self) -> None:
        """Close the second connection."""
        self._plain.close()

    # Up to level 8. These give the same values, but with other calls, and the depth at which a
    # command overflows the stack is a replicated result.

    def _older_random(self) -> int:
        return self.ctx.random.randrange(1 - 2**63, 2**63)  # abs() takes each of them

    def _older_randomblob(self, size: object) -> bytes:
        (size_bytes,) = self._plain.execute("SELECT CAST(? AS INTEGER)", (size,)).fetchone()
        if (size_bytes or 0) > self._max_bytes:
            raise OverflowError  # which sqlite3 reports as SQLITE_TOOBIG
        return self.ctx.random.randbytes(max(1, size_bytes or 0))

    def _older_time(self, name: str, *given: object) -> Any:
        """Call the original, with the call's time for 'now'. This runs for each row."""
        times = _TIMES[name]
        arguments = [*given, "now"] if len(given) == times.start else [*given]
        for position, value in enumerate((*arguments,)):
            if not isinstance(value, str | bytes) or value[:1] not in _INITIALS:
                continue
            text = value.decode(errors="replace") if isinstance(value, bytes) else value
            word = text.partition("\0")[0].lower()
            if position >= times.stop and word in {"localtime", "utc"}:
                self._rules.refuse(f"used '{word}' in {name}(); the nodes' time zones may differ")
            if position in times and word in _NOW:
                if not (self.ctx.stamp_ms or self._rules.is_local):
                    self._rules.refuse(_NO_CLOCK)
                arguments[position] = self._now()
                if word != "now" and name != "timediff":
                    arguments.insert(position + 1, "subsec")
        select = f"SELECT {name}({('?,' * len(arguments))[:-1]})"
        return self._plain_cursor.execute(select, arguments).fetchone()[0]
