"""The calls of a `zraft run`, as the dashboard's page takes them."""

from __future__ import annotations

from typing import Any

import msgspec

from zraft.testing.live.run.calls import MAX_TOUCHED, KeptCalls
from zraft.web.feed import Event

Row = dict[str, Any]


def page_calls(kept: KeptCalls, began_ns: int, since_ns: int) -> tuple[list[Row], list[Event]]:
    """Return the rows of the calls from `since_ns` on, and the events of the client's faults.

    Times count from `began_ns`. Both arguments are of CLOCK_MONOTONIC.
    """

    def time_of(mono_ns: int) -> float:
        return max(0.0, round((mono_ns - began_ns) / 1e6, 3))

    rows: dict[int, Row] = {}
    last_number, t = 0, 0.0
    for call in kept.calls:
        if call.mono_ns >= since_ns:
            t = max(t, time_of(call.mono_ns))
            rows[call.number] = msgspec.to_builtins(call) | {"t": t}
            del rows[call.number]["at_ms"], rows[call.number]["mono_ns"]
            if call.number > last_number + 1:
                rows[call.number]["follows_gap"] = True
        last_number = call.number
    events = [
        {"event": "call.touched", "key": one.call.key, "effect": one.facts()}
        | {name: row[name] for name in ("t", "number", "client", "call", "fault")}
        for one in kept.touched()[-MAX_TOUCHED:]
        if (row := rows.get(one.call.number))
    ]
    events += [
        {"event": "program.paused", "t": time_of(pause.began_ns), "text": pause.what}
        for pause in kept.pauses
        if pause.began_ns >= since_ns
    ]
    return [*rows.values()], sorted(events, key=lambda event: event["t"])
