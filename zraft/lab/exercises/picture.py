"""The run of a wrong answer, as a recording that the dashboard's page plays."""

from typing import Any

from zraft.lab.exercises.grader import Grade
from zraft.lab.exercises.wording import Harm
from zraft.web.feed import Feed


def picture_of(title: str, graded: Grade, language: str) -> dict[str, Any]:
    """Return a recording that opens at its end. Its cells are named as the verdict names them."""
    trace, reason = graded.trace, graded.reason
    assert trace is not None, "there is a run"
    lines = trace.lines()
    last = {(entry.index, entry.term) for node in trace.steps[-1].nodes for entry in node.log}
    texts = [(index, term, f"{index}/{term}") for index, term in sorted({*trace.entries, *last})]
    end_ms = lines[-1].mono_ns / 1e6
    return {
        "cluster": title,
        "names": sorted({line.node for line in lines if "role" in line.fields}),
        "events": [
            {"event": "entries.read", "entries": texts},
            *Feed(0).tell(lines),
            {"t": end_ms, "event": "run.failed", "text": reason.pick(language)},
        ],
        "values": False,
        "scripted": True,
        "at": end_ms,
        "marked": reason.lost if isinstance(reason, Harm) else "",
    }
