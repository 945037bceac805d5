"""Canned answers of five nodes and their supervisor, and what `cluster status` makes of them."""

import io
from typing import Any

import msgspec

from zraft.advice import Advisor
from zraft.cli.output import Output
from zraft.cli.shared.status import print_status, status_with_faults
from zraft.cluster.health.problems.evaluate import evaluate
from zraft.cluster.health.problems.facts import Facts
from zraft.protocol.node import NodeStatus
from zraft.protocol.supervisor import NodeRow

NAMES = ["n1", "n2", "n3", "n4", "n5"]
ADVISOR = Advisor("default", is_default=True)


HOSTS = {name: f"10.0.0.{name[1:]}" for name in NAMES}


BASE = NodeStatus(
    name="n1",
    member_id="00" * 8,
    cluster_id="11" * 8,
    pid=4101,
    incarnation=1,
    version="0.1.0",
    role="follower",
    term=4,
    voted_for="n5",
    leader="n5",
    commit=57,
    applied=57,
    last_index=57,
    last_term=4,
    persisted_index=57,
    timer_ms=142,
    last_contact_ms=18,
    uptime_ms=62_100,
    state_hash="9c1f" * 4,
    revision=18,
    leader_since_mono_ns=None,
    election_started_mono_ns=None,
    waiting=0,
    parked=0,
    peers=[],
    faults=[],
    counters={},
    recent={},
)


def answer(name: str, **fields: Any) -> NodeStatus:
    """Return a node's answer: a follower of n5 in term 4, unless told otherwise."""
    fields = {"pid": 4100 + int(name[1:]), **fields}
    if name == "n5" and "role" not in fields:
        since = {"leader_since_mono_ns": 7_700_000_000}
        fields = {"role": "leader", "timer_ms": None, "last_contact_ms": None, **since, **fields}
    return msgspec.structs.replace(BASE, name=name, **fields)


def row(name: str, **fields: Any) -> NodeRow:
    """Return a supervisor's row: a running process, unless told otherwise."""
    return NodeRow(
        name=name,
        **{"desired": "up", "state": "running", "pid": 4100, "recent_crashes": 0, **fields},
    )


def facts_of(statuses=None, rows=None, **more):
    """Return the facts of five nodes, at second 1,000 of the wall clock and 20 of the host."""
    return Facts(
        statuses={name: answer(name) for name in NAMES} | (statuses or {}),
        rows={name: row(name) for name in NAMES} | (rows or {}),
        **{"cluster": "default", "wall_ms": 1_000_000, "mono_ns": 20 * 10**9, **more},
    )


class Document(dict):
    """The JSON of the status of some facts. `shown` prints that status."""

    def __init__(self, facts):
        self.status = status_with_faults(facts)
        super().__init__(msgspec.to_builtins(self.status, enc_hook=ADVISOR.render))


def document(statuses=None, rows=None, **more):
    return Document(facts_of(statuses, rows, **more))


def problems_of(facts):
    """Return the problems as the user reads them."""
    return [one.rendered(ADVISOR) for one in evaluate(facts).problems]


def shown(doc: Document, mode: Any = "table", *, is_terminal: bool = False) -> str:
    """Return the text without colour."""
    stdout = io.StringIO()
    stdout.isatty = lambda: is_terminal
    out = Output(
        stdout=stdout, stderr=io.StringIO(), environ={"NO_COLOR": "1"}, mode=mode, advisor=ADVISOR
    )
    print_status(doc.status, out)
    return stdout.getvalue()
