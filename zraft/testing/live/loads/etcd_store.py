"""The store of `store_load`, through the etcd gateways."""

import math
from collections.abc import AsyncGenerator
from contextlib import aclosing

from msgspec.structs import replace

from zraft import clock
from zraft.errors import Compacted, Unavailable
from zraft.machine.kv.commands import prefix_end
from zraft.testing.checker.store_history import (
    Answer,
    Condition,
    Delete,
    Get,
    Item,
    Put,
    Scan,
    Step,
    Txn,
)
from zraft.testing.kv_workload import is_query
from zraft.testing.live.loads.etcd_client import EtcdClient, from_base64, to_base64
from zraft.testing.live.loads.etcd_connections import Json
from zraft.testing.live.loads.store import Changes

NOT_TOLD = 0
"""As the newest revision of a watch response: etcd's never claim that there is no later one."""

_TARGETS = {  # the name of each target, and the field for its operand
    "value": ("VALUE", "value"),
    "version": ("VERSION", "version"),
    "created": ("CREATE", "create_revision"),
    "modified": ("MOD", "mod_revision"),
    "lease": ("LEASE", "lease"),
}
_RESULTS = {"=": "EQUAL", "!=": "NOT_EQUAL", "<": "LESS", ">": "GREATER"}


class EtcdStore:
    """Implements `Store` with etcd's API."""

    def __init__(self, client: EtcdClient) -> None:
        self._client = client

    async def execute(self, txn: Txn, node: str | None) -> Txn:
        """Run a transaction; one that reads a single thing is a Range call."""
        node = node or self._client.node
        if is_query(txn):
            request = {**_operation(txn.then[0])["request_range"], "revision": txn.at}
            response = await self._client.call("kv/range", request, node)
            succeeded, results = True, [{"response_range": response}]
        else:
            request = {
                "compare": [_compare(condition) for condition in txn.conditions],
                "success": [_operation(step) for step in txn.then],
                "failure": [_operation(step) for step in txn.otherwise],
            }
            response = await self._client.call("kv/txn", request, node)
            succeeded, results = response.get("succeeded", False), response.get("responses", [])
        return replace(
            txn,
            succeeded=succeeded,
            answers=[_answer(result) for result in results],
            revision=int(response["header"]["revision"]),
            return_ns=clock.monotonic_ns(),
            status="ok",
            note={"node": node},
        )

    async def grant(self, ttl_ms: int) -> tuple[int, int]:
        """Return a new lease and its TTL."""
        response = await self._client.call("lease/grant", {"TTL": math.ceil(ttl_ms / 1000)})
        return int(response["ID"]), 1000 * int(response["TTL"])

    async def renew(self, lease: int) -> bool:
        """Renew a lease."""
        return int((await self._client.call("lease/keepalive", {"ID": lease})).get("TTL", 0)) > 0

    async def compact(self, revision: int) -> None:
        """Drop the history before a revision."""
        await self._client.call("kv/compaction", {"revision": revision})

    async def watch(
        self, prefix: str, after: int | None, node: str | None
    ) -> AsyncGenerator[Changes]:
        """Yield the changes after a revision. Each stream also asks once for its progress."""
        node = node or self._client.node
        create = {**_range(prefix), "start_revision": 0 if after is None else after + 1}
        requests: list[Json] = [{"create_request": create}, {"progress_request": {}}]
        async with aclosing(self._client.stream("watch", requests, node)) as responses:
            async for response in responses:
                if "compact_revision" in response:
                    error = Compacted("the watch is behind the history")
                    error.oldest = int(response["compact_revision"])
                    raise error
                if response.get("canceled"):
                    raise Unavailable(response.get("cancel_reason", "the watch was cancelled"))
                if response.get("created") and after is not None:
                    continue
                events = [_item(event["kv"]) for event in response.get("events", [])]
                through = events[-1].modified if events else int(response["header"]["revision"])
                yield Changes(through, NOT_TOLD, events, {"node": node})


def _range(prefix: str) -> Json:
    return {"key": to_base64(prefix), "range_end": to_base64(prefix_end(prefix.encode()).decode())}


def _compare(condition: Condition) -> Json:
    (target, field), operand = _TARGETS[condition.what], condition.operand
    return {
        "key": to_base64(condition.key),
        "target": target,
        "result": _RESULTS[condition.relation],
        field: to_base64(operand) if isinstance(operand, str) else operand,
    }


def _operation(step: Step) -> Json:
    match step:
        case Put(key, value, lease):
            put = {"key": to_base64(key), "value": to_base64(value), "lease": lease}
            return {"request_put": put}
        case Delete(key):
            return {"request_delete_range": {"key": to_base64(key)}}
        case Get(key):
            return {"request_range": {"key": to_base64(key)}}
        case Scan(prefix):
            return {"request_range": _range(prefix)}


def _answer(result: Json) -> Answer:
    if "response_range" in result:
        return [_item(item) for item in result["response_range"].get("kvs", [])]
    if "response_delete_range" in result:
        return int(result["response_delete_range"].get("deleted", 0))
    return None


def _item(item: Json) -> Item:
    """Convert a key or the key of an event. JSON leaves out the fields that are zero."""
    fields = ("create_revision", "mod_revision", "version", "lease")
    created, modified, version, lease = (int(item.get(field, 0)) for field in fields)
    value = from_base64(item.get("value", "")) if version else None
    return Item(from_base64(item["key"]), value, created, modified, version, lease)
