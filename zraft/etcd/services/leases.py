"""The Lease service: Grant, Revoke, KeepAlive, TimeToLive and Leases."""

import asyncio
import secrets
from array import array
from heapq import merge
from itertools import islice
from typing import NamedTuple

from zraft.etcd.rpc.call import Call, Stream
from zraft.etcd.rpc.errors import LEASE_TTL_TOO_LARGE, RpcError
from zraft.etcd.rpc.keys import COPIES, ITEM_BYTES, etcd_lease, store_lease
from zraft.etcd.rpc.long_response import Listing, LongResponse
from zraft.etcd.rpc.messages import Message, pb
from zraft.etcd.services.draft import Draft
from zraft.etcd.store.backend import Backend
from zraft.machine.kv.commands import (
    MAX_KEY_BYTES,
    MAX_PAGE_ITEMS,
    MAX_TTL_MS,
    encode_grant,
    encode_lease_query,
    encode_list_leases,
    encode_renew,
    encode_revoke,
    key_after,
)
from zraft.machine.kv.results import (
    decode_early_ttls,
    decode_lease_facts,
    decode_lease_result,
    decode_leases_result,
    decode_renew_result,
    decode_revoke_result,
)

MIN_TTL_S = 2  # etcd's, with its default timing
MAX_RENEWALS = 1_000  # of one stream at a time
LISTED_BYTES = 32  # of a lease while all are listed: two numbers, and its encoded id

_AFTER_ALL_KEYS = b"\xff" * 16  # so that a query for a lease's TTL returns hardly any keys
_LAST_KEY = b"\xff" * MAX_KEY_BYTES


class _Renewal(NamedTuple):
    """The result of a renewal. Only one that the leader has answered early has TTLs."""

    revision: int
    over: list[int]
    ttls_ms: list[int]


def _decode_renewal(data: bytes) -> _Renewal:
    result = decode_renew_result(data)
    return _Renewal(result.revision, result.over, decode_early_ttls(data))


class LeaseService:
    """Leases, with TTLs in whole seconds."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    async def grant(self, call: Call, request: Message) -> Message:
        """Create a lease, with a random id unless the client chooses one."""
        ttl_s = max(MIN_TTL_S, request.TTL)
        if ttl_s * 1000 > MAX_TTL_MS:
            raise RpcError(*LEASE_TTL_TOO_LARGE)
        lease = request.ID or 1 + secrets.randbelow((1 << 63) - 1)
        command = encode_grant(ttl_s * 1000, store_lease(lease))
        result = await self._backend.write(call, command, decode_lease_result)
        return self._backend.stamp(pb.LeaseGrantResponse(ID=lease, TTL=ttl_s), result.revision)

    async def revoke(self, call: Call, request: Message) -> Message:
        """End a lease, and delete its keys at one revision."""
        command = encode_revoke(store_lease(request.ID))
        result = await self._backend.write(call, command, decode_revoke_result, deletes_many=True)
        return self._backend.stamp(pb.LeaseRevokeResponse(), result.revision)

    async def keep_alive(self, call: Call, stream: Stream) -> None:
        """Renew leases. The renewals of a stream run concurrently, and are answered in order."""
        renewals: asyncio.Queue[asyncio.Task[Message] | None] = asyncio.Queue(MAX_RENEWALS)

        async def answer() -> None:
            while (renewal := await renewals.get()) is not None:
                stream.send(await renewal)
                await stream.drain()

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(answer())
            while (request := await stream.receive()) is not None:
                await renewals.put(tasks.create_task(self._renew(call, request.ID)))
            await renewals.put(None)

    async def _renew(self, call: Call, lease_id: int) -> Message:
        backend, lease = self._backend, store_lease(lease_id)
        response = pb.LeaseKeepAliveResponse(ID=lease_id)
        # Without a session, so that the leader can put many renewals into one entry.
        renewed = await backend.write(
            call, encode_renew([lease]), _decode_renewal, is_idempotent=True
        )
        if renewed.ttls_ms:  # a read would wait for the long entry
            response.TTL = _seconds(renewed.ttls_ms[0])
        elif not renewed.over:
            query = encode_lease_query(lease, _AFTER_ALL_KEYS)
            found = await backend.read(call.unchecked(), query, decode_lease_facts)
            response.TTL = 0 if found.facts is None else _seconds(found.facts.ttl_ms)
        return backend.stamp(response, renewed.revision)

    async def time_to_live(self, call: Call, request: Message) -> Message:
        """Return how long a lease has left, and its keys on request. TTL -1: it does not exist."""
        backend, lease = self._backend, store_lease(request.ID)
        response, draft = pb.LeaseTimeToLiveResponse(ID=request.ID), Draft(call)
        listing = Listing(pb.LeaseTimeToLiveResponse, "keys")
        start, asker = (b"", call) if request.keys else (_AFTER_ALL_KEYS, call.unchecked())
        while True:
            found = await backend.read(asker, encode_lease_query(lease, start), decode_lease_facts)
            if found.facts is None:
                return backend.stamp(
                    pb.LeaseTimeToLiveResponse(ID=request.ID, TTL=-1), found.revision
                )
            ttl_ms, left_ms, total, keys = found.facts
            # etcd rounds down what is left, and some time has always passed since the renewal.
            response.grantedTTL, response.TTL = _seconds(ttl_ms), max(0, left_ms - 1) // 1000
            if not request.keys or not keys:
                break
            size_bytes = listing.size_bytes + sum(ITEM_BYTES + COPIES * len(key) for key in keys)
            if not draft.try_room(size_bytes):
                keys.clear()  # any number of calls may wait here
                await draft.make_room(size_bytes)
                continue
            listing.add(pb.LeaseTimeToLiveResponse(keys=keys))
            draft.check_length(listing.size_bytes)
            if listing.count >= total or keys[-1] == _LAST_KEY:
                break
            start = key_after(keys[-1])
        backend.stamp(response, found.revision)
        return LongResponse(response, "keys", listing) if listing.count else response

    async def leases(self, call: Call, request: Message) -> Message:
        """List all leases, the one that expires first at the top."""
        backend, draft, after = self._backend, Draft(call), 0
        runs: list[tuple[array[int], array[int]]] = []  # of each page: times left, and ids
        while True:
            await draft.make_room(LISTED_BYTES * MAX_PAGE_ITEMS * (len(runs) + 1))
            async with backend.page_slot(call, is_local=False):
                page = await backend.read(call, encode_list_leases(after), decode_leases_result)
            rows = sorted((one.left_ms, etcd_lease(one.lease)) for one in page.leases)
            runs.append(
                (array("q", [row[0] for row in rows]), array("q", [row[1] for row in rows]))
            )
            if not page.more:
                break
            after = page.leases[-1].lease
        listing = Listing(pb.LeaseLeasesResponse, "leases")
        ordered = merge(*(zip(*run, strict=True) for run in runs))
        while rows := [*islice(ordered, MAX_PAGE_ITEMS)]:
            listing.add(pb.LeaseLeasesResponse(leases=[{"ID": lease} for _, lease in rows]))
            await call.lists.step()
        response = backend.stamp(pb.LeaseLeasesResponse(), page.revision)
        return LongResponse(response, "leases", listing) if listing.count else response


def _seconds(ttl_ms: int) -> int:
    """Round up, because zraft's own clients grant shorter leases, and 0 means "expired"."""
    return -(-ttl_ms // 1000)
