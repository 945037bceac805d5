"""The KV service: Range, Put, DeleteRange, Txn and Compact."""

from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.errors import COMPACTED, KEY_NOT_FOUND, LEASE_NOT_FOUND, TOO_LARGE, RpcError
from zraft.etcd.rpc.long_response import LongResponse
from zraft.etcd.rpc.messages import Message, pb
from zraft.etcd.services.draft import Draft
from zraft.etcd.services.one_key import plan_get, plan_guarded_put, plan_set, run_plan
from zraft.etcd.services.ranges import select
from zraft.etcd.services.selection import Selection
from zraft.etcd.services.txn import put_operation, run_txn
from zraft.etcd.store.backend import Backend
from zraft.machine.kv.commands import (
    Compact,
    encode_compact,
    encode_get,
    encode_lease_query,
)
from zraft.machine.kv.results import (
    decode_compact_result,
    decode_get_result,
    decode_lease_facts,
)
from zraft.machine.rights.needs import needs_of

MAX_WRITE_BYTES = 3 << 19  # etcd's default for --max-request-bytes


class KvService:
    """Reads and writes of keys."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    async def range(self, call: Call, request: Message) -> Message:
        """Read the keys of a range. With a limit of 1, the response is never a long one."""
        if (response := await run_plan(self._backend, call, plan_get(request))) is not None:
            return response
        backend, selection = self._backend, Selection(Draft(call), request)
        revision = await select(backend, selection, serializable=request.serializable)
        return selection.response(backend.stamp(pb.RangeResponse(), revision))

    async def put(self, call: Call, request: Message) -> Message:
        """Set a key."""
        backend, put = self._backend, put_operation(request)
        _reserve(call, request)
        try:
            return await run_plan(backend, call, plan_set(put))
        except RpcError as error:
            if error.status == KEY_NOT_FOUND and put.lease:  # etcd checks the lease first
                query = encode_lease_query(put.lease)
                found = await backend.read(call.unchecked(), query, decode_lease_facts)
                if found.facts is None:
                    raise RpcError(*LEASE_NOT_FOUND) from error
            raise

    async def delete_range(self, call: Call, request: Message) -> Message:
        """Delete the keys of a range, all at one revision."""
        txn = pb.TxnRequest(success=[pb.RequestOp(request_delete_range=request)])
        result = await run_txn(self._backend, call, txn)
        if isinstance(result, LongResponse):
            response = result.only_part.only_part
            self._backend.stamp(response.head, result.head.header.revision)
            return response
        response = result.responses[0].response_delete_range
        return self._backend.stamp(response, result.header.revision)

    async def txn(self, call: Call, request: Message) -> Message:
        """Compare, then run one of two lists of operations, atomically."""
        _reserve(call, request)
        if (response := await run_plan(self._backend, call, plan_guarded_put(request))) is not None:
            return response
        return await run_txn(self._backend, call, request)

    async def compact(self, call: Call, request: Message) -> Message:
        """Drop the history before a revision."""
        if request.revision <= 0:
            raise RpcError(*COMPACTED)
        backend, response = self._backend, pb.CompactionResponse()
        if request.revision == 1:  # a new store's history begins there, so it would refuse
            await backend.users.require(call, "compact", needs_of(Compact(1)))
            first = await backend.read(call.unchecked(), encode_get(b"\0", 1), decode_get_result)
            return backend.stamp(response, first.revision)
        result = await backend.write(call, encode_compact(request.revision), decode_compact_result)
        return backend.stamp(response, result.revision)


def _reserve(call: Call, request: Message) -> None:
    """Count the memory of a write, as a message and as a command; RpcError if it is too large."""
    size_bytes = request.ByteSize()
    if size_bytes > MAX_WRITE_BYTES:
        raise RpcError(*TOO_LARGE)
    call.reserve(2 * size_bytes)
