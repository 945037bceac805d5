"""The actions that the dashboard can perform, through the same calls as the CLI."""

import asyncio
from collections.abc import Mapping
from typing import Literal

import msgspec

from zraft.client.aio.client import AsyncClient
from zraft.cluster.control import Cluster
from zraft.cluster.faults.faults import CLI
from zraft.errors import ZraftError
from zraft.transport.control import error_of

TIMEOUT_MS = 10_000
MAX_CHARACTERS = 100
SLOW_MS = 400
CLOCK_RATE = 1.5  # verbs.js shows both numbers in its commands


class DashboardAction(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request from the dashboard: a verb and its arguments."""

    verb: Literal[
        "write",
        "kill",
        "start",
        "restart",
        "pause",
        "resume",
        "split",
        "heal",
        "power",
        "slow",
        "full",
        "clock",
    ]
    node: str = ""
    nodes: list[str] = []
    key: str = ""
    value: str = ""
    at: str | None = None


class DashboardResult(msgspec.Struct, frozen=True):
    """The result of an action: whether it succeeded, and a message."""

    ok: bool
    text: str


async def perform_action(
    request: DashboardAction, name: str, environ: Mapping[str, str]
) -> DashboardResult:
    """Perform an action on the cluster `name`. Errors are returned, not raised."""
    try:
        if request.verb == "write":
            return await _write(request, name, environ)
        return await asyncio.to_thread(_control, request, name, environ)
    except ZraftError as error:
        return DashboardResult(False, f"{error.what}: {error.why}" if error.why else error.what)


async def _write(
    request: DashboardAction, name: str, environ: Mapping[str, str]
) -> DashboardResult:
    if max(len(request.key), len(request.value)) > MAX_CHARACTERS:
        return DashboardResult(False, f"a click writes at most {MAX_CHARACTERS} characters")
    # A session would add two entries to the log that the page draws.
    async with AsyncClient(name, timeout=TIMEOUT_MS / 1000, environ=environ, once=False) as client:
        written = await client.kv.put(request.key, request.value, at=request.at or None)
    return DashboardResult(True, f"revision {written.revision}")


def _control(request: DashboardAction, name: str, environ: Mapping[str, str]) -> DashboardResult:
    assert request.verb != "write"
    cluster = Cluster.open(name, environ)
    try:
        match request.verb:
            case "split":
                cluster.faults.partition([request.nodes], owner=CLI)
            case "power":
                cluster.faults.power_cut(request.node, owner=CLI)
            case "slow":
                cluster.faults.disk_slow(request.node, SLOW_MS, owner=CLI)
            case "full":
                cluster.faults.disk_full(request.node, owner=CLI)
            case "clock":
                cluster.faults.clock(request.node, rate=CLOCK_RATE, owner=CLI)
            case "heal":
                cluster.faults.heal()
            case "kill" | "start" | "restart" | "pause" | "resume" as action:
                (result,) = cluster.act(action, [request.node], timeout_ms=TIMEOUT_MS)
                if result.failure is not None:
                    raise error_of(result.failure)
    finally:
        cluster.close()
    return DashboardResult(True, "")
