"""Postpones a job whose command was refused during a deploy, until the deploy has ended.

The job has a claim with a short lease, which its last worker renews in the background. If that
worker ends first, the job comes back early, meets the hold again, and is deferred by another one.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from zraft.client.recipes.job_keys import DEFERRED
from zraft.client.recipes.keepalive import OUTAGES
from zraft.errors import RequestError
from zraft.machine.kv.commands import encode_time_query
from zraft.machine.kv.results import decode_time_result
from zraft.protocol.client import Consistency

if TYPE_CHECKING:
    from zraft.client.aio.requests import AsyncBaseClient

DEFERRAL_TTL_MS = 15_000
POLL_S = 2.0


async def wait_out_deploy(claim: bytes, client: AsyncBaseClient) -> None:
    """Renew a claim while the commands are held, and then end it."""
    kv, lease = client.idempotent().kv, 0
    with suppress(RequestError):  # the claim is gone
        while True:
            await client.sleep(POLL_S)
            with suppress(*OUTAGES):  # the nodes restart during a deploy
                if not lease:
                    if (item := (await kv.entry(claim)).item) is None or item.value != DEFERRED:
                        return
                    lease = item.lease
                answer = await client.call(encode_time_query(), Consistency.LINEARIZABLE)
                if not decode_time_result(answer.body).is_held:
                    await kv.revoke(lease)
                    return
                if (await kv.renew(lease)).over:
                    return
