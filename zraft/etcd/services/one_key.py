"""The calls on one key that take one request to the node: put, get, and Kubernetes' guarded put.

Each is a `KeyPlan`, which does no I/O. A task runs it with `run_plan`, and
`zraft.etcd.server.fast_path` without one.
"""

from collections.abc import Callable
from typing import Any

import msgspec

from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.keys import fill, memory_bytes
from zraft.etcd.rpc.messages import CompareResult, CompareTarget, Message, pb
from zraft.etcd.services.txn import put_operation
from zraft.etcd.store import codec
from zraft.etcd.store.backend import LINEARIZABLE, STALE, WRITE, Backend
from zraft.machine.kv.commands import MAX_KEY_BYTES, Set, encode_get, encode_put, encode_set
from zraft.machine.kv.results import (
    GetResult,
    KeyValue,
    PutResult,
    RangeResult,
    SetResult,
    TxnResult,
)
from zraft.protocol.client import Consistency, Flag

SMALL_VALUE_BYTES = 1 << 10  # fits into what every call reserves

# Faster than through their classes.
_MOD, _EQUAL = int(CompareTarget.MOD), int(CompareResult.EQUAL)
_CLIENT_CONFIRMED = Flag.CLIENT_CONFIRMED


class KeyPlan(msgspec.Struct):
    """A request for the node, and the way from its result to the response."""

    body: bytes
    consistency: Consistency
    decode: Callable[[bytes], Any]
    respond: Callable[[Call, Any], Message | None]
    """Returns the response without its header; None if it would have to wait for memory.

    Nothing has changed then, so the call can begin again, as a list that waits its turn.
    """
    flags: Flag = Flag.NONE


async def run_plan(backend: Backend, call: Call, plan: KeyPlan | None) -> Message | None:
    """Return the response; None if there is no plan, or no memory for the response."""
    if plan is None:
        return None
    if plan.consistency is WRITE:
        result = await backend.write(call, plan.body, plan.decode)
    elif plan.consistency is STALE:
        result = await backend.read(
            call, plan.body, plan.decode, serializable=True, must_be_recent=True
        )
    else:
        result = await backend.read(call, plan.body, plan.decode, flags=plan.flags)
    response = plan.respond(call, result)
    return None if response is None else backend.stamp(response, result.revision)


def plan_put(request: Message) -> KeyPlan | None:
    """Return the plan of a `PutRequest`, unless its refusal may need a second request."""
    return None if request.ignore_value else plan_set(put_operation(request))


def plan_set(put: Set) -> KeyPlan:
    """Return the plan of any put."""
    key, value, lease, wants_previous, _ = put
    if value is not None and lease == 0 and not wants_previous:  # the store's fast path
        return KeyPlan(encode_put(key, value), WRITE, codec.decode_put_result, _put_response)
    return KeyPlan(encode_set(put), WRITE, codec.decode_set_result, _set_response)


def _put_response(_call: Call, _result: PutResult) -> Message:
    return pb.PutResponse()


def _set_response(_call: Call, result: SetResult) -> Message:
    response = pb.PutResponse()
    if result.previous is not None:
        fill(response.prev_kv, result.previous)
    return response


def plan_get(request: Message) -> KeyPlan | None:
    """Return the plan of a `RangeRequest` for the newest item of one key; None for any other."""
    key, is_local = request.key, request.serializable
    if not key or len(request.ListFields()) != 1 + is_local + (request.limit != 0):
        return None
    if is_local:
        return KeyPlan(encode_get(key), STALE, codec.decode_get_result, _get_response)
    return KeyPlan(
        encode_get(key), LINEARIZABLE, codec.decode_get_result, _get_response, _CLIENT_CONFIRMED
    )


def _get_response(call: Call, result: GetResult) -> Message | None:
    response = pb.RangeResponse()
    return response if result.item is None or _try_add(call, response, result.item) else None


def plan_guarded_put(request: Message) -> KeyPlan | None:
    """Return the plan of "if the key has this revision, put it, or else perhaps get it".

    None for any other `TxnRequest`.
    """
    compares, success, failure = request.compare, request.success, request.failure
    if len(compares) != 1 or len(success) != 1 or len(failure) > 1:
        return None
    compare, put = compares[0], success[0].request_put
    key, revision = compare.key, compare.mod_revision
    if compare.target != _MOD or compare.result != _EQUAL or compare.range_end or revision < 0:
        return None
    if not 0 < len(key) <= MAX_KEY_BYTES or put.key != key or put.prev_kv:
        return None
    if failure and ((get := failure[0].request_range).key != key or len(get.ListFields()) > 1):
        return None
    command = codec.encode_guarded_put(put_operation(put), revision, else_get=bool(failure))
    return KeyPlan(command, WRITE, codec.decode_txn_result, _guarded_put_response)


def _guarded_put_response(call: Call, result: TxnResult) -> Message | None:
    response = pb.TxnResponse()
    if result.succeeded:
        response.succeeded = True
        response.responses.add().response_put.header.revision = result.revision
    elif result.responses:
        page, part = result.responses[0], response.responses.add().response_range
        assert isinstance(page, RangeResult)
        part.header.revision = result.revision
        if page.items and not _try_add(call, part, page.items[0]):
            return None
    return response


def _try_add(call: Call, response: Message, item: KeyValue) -> bool:
    """Put the only item into a `RangeResponse`, unless that has to wait for memory."""
    if len(item.value) > SMALL_VALUE_BYTES and not call.lists.try_grow(call, memory_bytes([item])):
        return False
    response.count = 1
    fill(response.kvs.add(), item)
    return True
