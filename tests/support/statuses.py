"""Canned answers of five nodes and their supervisor, and what `cluster status` makes of them."""

from __future__ import annotations

import io
from typing import Any

import msgspec

from zraft.advice import Advisor
from zraft.cli.output import Output
from zraft.cli.render.status import print_status, status_document
from zraft.cluster.health.problems.facts import Facts
from zraft.protocol.node import NodeStatus
from zraft.protocol.supervisor import NodeRow

NAMES = ["n1", "n2", "n3", "n4", "n5"]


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
    """Return the facts of five nodes, at second 1,000 of the wall clock."""
    return Facts(
        statuses={name: answer(name) for name in NAMES} | (statuses or {}),
        rows={name: row(name) for name in NAMES} | (rows or {}),
        **{"advisor": Advisor("default", is_default=True), "wall_ms": 1_000_000, **more},
    )


def document(statuses=None, rows=None, **more):
    """Return their document, at second 20 of the host."""
    return status_document(facts_of(statuses, rows, **more), mono_ns=20_000_000_000)


def shown(doc: dict[str, Any], mode: Any = "table", *, is_terminal: bool = False) -> str:
    """Return the text without colour."""
    stdout = io.StringIO()
    stdout.isatty = lambda: is_terminal
    out = Output(stdout=stdout, stderr=io.StringIO(), environ={"NO_COLOR": "1"}, mode=mode)
    print_status(doc, out)
    return stdout.getvalue()
