"""The calls of a `zraft run`, as the dashboard's page takes them."""

import re
from typing import Any

import msgspec

from zraft.testing.live.run.calls import KeptCalls
from zraft.testing.live.run.findings import Narrator, Weight, ranked
from zraft.web.feed import Event

Row = dict[str, Any]


def page_calls(kept: KeptCalls, began_ns: int, since_ns: int) -> tuple[list[Row], list[Event]]:
    """Return the rows of the calls from `since_ns` on, and the events of the client's faults.

    The events that a summary would list have a `rank`, from 1 for the weightiest.
    Times count from `began_ns`. Both arguments are of CLOCK_MONOTONIC.
    """

    def time_of(mono_ns: int) -> float:
        return max(0.0, round((mono_ns - began_ns) / 1e6, 3))

    narrator = Narrator(kept)
    rows: dict[int, Row] = {}
    last_number, t = 0, 0.0
    for call in kept.calls:
        if call.mono_ns >= since_ns:
            t = max(t, time_of(call.mono_ns))
            rows[call.number] = msgspec.to_builtins(call) | {"t": t}
            rows[call.number].pop("ended", None)
            if (subject := narrator.subject(call)).kind != "key":
                rows[call.number]["subject"] = str(subject)
            del rows[call.number]["at_ms"], rows[call.number]["mono_ns"]
            if call.number > last_number + 1:
                rows[call.number]["follows_gap"] = True
        last_number = call.number
    found = [one for one in narrator.findings() if one.mono_ns >= since_ns]
    listed = ranked([one for one in found if one.weight > Weight.ABSORBED] or found)
    ranks = {one.mono_ns: {"rank": n, "similar": one.similar} for n, one in enumerate(listed, 1)}
    events = []
    for one in found:
        if row := rows.get(one.number):
            row["absorbed"] = one.weight is Weight.ABSORBED
            names = ("t", "number", "client", "call", "key", "fault", "effect")
            event = {"event": "call.touched", "text": one.text} | ranks.get(one.mono_ns, {})
            events.append(event | {name: row.get(name, "") for name in names})
    events += [
        {"event": "program.paused", "t": time_of(pause.began_ns), "text": pause.what}
        | ranks.get(pause.began_ns, {})
        | _process_and_length(pause.what)
        for pause in kept.pauses
        if pause.began_ns >= since_ns
    ]
    return [*rows.values()], sorted(events, key=lambda event: event["t"])


def _process_and_length(pause: str) -> Row:
    """Read them from the words of a pause, which recordings of every version have."""
    found = re.fullmatch(r"pause (pid \d+) .* for (\d+)ms", pause, re.DOTALL)
    return {"client": found[1], "for_ms": int(found[2])} if found else {}
