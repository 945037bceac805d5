"""What a click on the page can do: a closed list, through the same calls as the command line."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Literal

import msgspec

from zraft.client.aio.client import AsyncClient
from zraft.cluster.control import Cluster
from zraft.cluster.faults import CLI
from zraft.errors import ZraftError
from zraft.transport.control import error_of

TIMEOUT_MS = 10_000
MOST_CHARACTERS = 100


class Wish(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A click: a verb, and what it needs."""

    verb: Literal["write", "kill", "start", "restart", "pause", "resume", "split", "heal"]
    node: str = ""
    nodes: list[str] = []
    key: str = ""
    value: str = ""
    at: str | None = None


class Done(msgspec.Struct, frozen=True):
    """What came of it, in words; `ok`: it was done."""

    ok: bool
    text: str


async def carry_out(wish: Wish, name: str, environ: Mapping[str, str]) -> Done:
    """Do it to the cluster `name`. A refusal is an answer."""
    try:
        if wish.verb == "write":
            return await _write(wish, name, environ)
        return await asyncio.to_thread(_control, wish, name, environ)
    except ZraftError as error:
        return Done(False, f"{error.what}: {error.why}" if error.why else error.what)


async def _write(wish: Wish, name: str, environ: Mapping[str, str]) -> Done:
    if max(len(wish.key), len(wish.value)) > MOST_CHARACTERS:
        return Done(False, f"a click writes at most {MOST_CHARACTERS} characters")
    async with AsyncClient(name, timeout=TIMEOUT_MS / 1000, environ=environ) as client:
        written = await client.kv.put(wish.key, wish.value, at=wish.at or None)
    return Done(True, f"revision {written.revision}")


def _control(wish: Wish, name: str, environ: Mapping[str, str]) -> Done:
    assert wish.verb != "write"
    cluster = Cluster.open(name, environ)
    try:
        match wish.verb:
            case "split":
                cluster.faults.partition([wish.nodes], owner=CLI)
            case "heal":
                cluster.faults.heal()
            case "kill" | "start" | "restart" | "pause" | "resume" as action:
                (result,) = cluster.act(action, [wish.node], timeout_ms=TIMEOUT_MS)
                if result.failure is not None:
                    raise error_of(result.failure)
    finally:
        cluster.close()
    return Done(True, "")
