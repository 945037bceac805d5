"""A state machine that looks at the clock, in a cluster of real processes."""

import asyncio
import re
from pathlib import Path

import pytest

from tests.cluster.harness import read_events, wait_until
from tests.cluster.supervised import NAME, home
from zraft import AsyncClient
from zraft.machine.kv.commands import encode_put

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

AT_INDEX = 70
MODULE = f"""
import time
from zraft.machine.kv.store import KV

class Clocked(KV):
    def apply(self, ctx, command):
        result = super().apply(ctx, command)
        return result + str(time.time()).encode() if ctx.index == {AT_INDEX} else result
"""


@pytest.mark.thorough
def test_replicas_that_used_the_clock_keep_one_result_and_name_its_entry(tmp_path: Path) -> None:
    (tmp_path / "clocked.py").write_text(MODULE)
    machine: dict[str, int | bool | str] = {"name": "clocked:Clocked", "directory": str(tmp_path)}
    with home() as place:
        up = place.up(3, settings={"machine": machine}, restart=False)

        async def write() -> None:
            async with AsyncClient(NAME, environ=place.environ, timeout=60) as client:
                keys = [b"k%d" % number for number in range(2 * AT_INDEX)]
                await asyncio.gather(*(client.command(encode_put(key, b"v")) for key in keys))

        asyncio.run(write())
        for name in up.pids:

            def told(name: str = name) -> dict[str, object] | None:
                found = read_events(place.directory / name)
                wanted = "result.imposed", "repair.begun"
                return next((one for one in found if one["event"] in wanted), None)

            event = wait_until(f"{name} says why", told, timeout_ms=10_000)
            # A node that has only the leader's digest of a whole batch names that batch.
            text = str(event.get("entry") or event["reason"])
            first, last = re.search(r"entr(?:y|ies) (\d+)(?: to (\d+))? ", text).groups()
            assert int(first) <= AT_INDEX <= int(last or first)
            place.wait_for_state(name, "running")
