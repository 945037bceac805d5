"""Replaces the functions of SQL whose results would differ from node to node.

They are replaced, and not left to the authorizer, because that is not asked about a DEFAULT.
"""

from __future__ import annotations

import sqlite3
from functools import partial
from typing import Any, NoReturn

from zraft.machine.base import Ctx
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
_NO_CLOCK = "read the clock in SQL, which differs from node to node; pass the time as an argument"


class Functions:
    """Takes chance from `Ctx.random`. The clock is refused, because the log has no dates."""

    def __init__(self, sqlite: sqlite3.Connection, rules: Rules) -> None:
        self.ctx = Ctx(0, 0, 0)
        self._rules = rules
        self._max_bytes = sqlite.getlimit(sqlite3.SQLITE_LIMIT_LENGTH)
        self._plain = sqlite3.connect(":memory:", check_same_thread=False)  # has the originals
        sqlite.create_function("random", 0, self._random)
        sqlite.create_function("randomblob", 1, self._randomblob)
        # None is declared deterministic, so SQLite refuses them in an index or a generated column.
        # There, a stored value 'now' would also fail zraft's own scans.
        for name in _TIMES:
            sqlite.create_function(name, -1, partial(self._time, name))
        for name, same in _CURRENT.items():
            sqlite.create_function(name, 0, partial(self._time, same))
        for name, counts in REFUSED.items():
            for count in counts:
                sqlite.create_function(name, count, partial(self._refuse, name))

    def _random(self) -> int:
        return self.ctx.random.randrange(1 - 2**63, 2**63)  # abs() takes each of them

    def _randomblob(self, size: object) -> bytes:
        (size_bytes,) = self._plain.execute("SELECT CAST(? AS INTEGER)", (size,)).fetchone()
        if (size_bytes or 0) > self._max_bytes:
            raise OverflowError  # which sqlite3 reports as SQLITE_TOOBIG
        return self.ctx.random.randbytes(max(1, size_bytes or 0))

    def _time(self, name: str, *given: object) -> Any:
        times = _TIMES[name]
        for position, value in enumerate((*given, "now") if len(given) == times.start else given):
            text = value.decode(errors="replace") if isinstance(value, bytes) else str(value)
            word = text.partition("\0")[0].lower()
            if position >= times.stop and word in {"localtime", "utc"}:
                self._rules.refuse(f"used '{word}' in {name}(); the nodes' time zones may differ")
            if position in times and word in _NOW:
                self._rules.refuse(_NO_CLOCK)
        marks = ", ".join("?" * len(given))
        return self._plain.execute(f"SELECT {name}({marks})", given).fetchone()[0]

    def _refuse(self, name: str, *_arguments: object) -> NoReturn:
        self._rules.refuse(f"used {name}(), which differs from node to node")

    def close(self) -> None:
        """Close the second connection."""
        self._plain.close()
