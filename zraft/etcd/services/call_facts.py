"""Describes etcd's requests and responses for the faults and the record (`zraft.faults.calls`)."""

from collections.abc import Iterator

from zraft.etcd.rpc.keys import store_lease
from zraft.etcd.rpc.long_response import LongResponse
from zraft.etcd.rpc.messages import ONEOF, Message
from zraft.faults.calls.call import LeasedKey, ProgramCall

NAMES = {
    "etcdserverpb.KV/Range": "range",
    "etcdserverpb.KV/Put": "put",
    "etcdserverpb.KV/DeleteRange": "delete",
    "etcdserverpb.KV/Txn": "txn",
    "etcdserverpb.KV/Compact": "compact",
    "etcdserverpb.Watch/Watch": "watch",
    "etcdserverpb.Lease/LeaseGrant": "grant",
    "etcdserverpb.Lease/LeaseRevoke": "revoke",
    "etcdserverpb.Lease/LeaseKeepAlive": "keepalive",
    "etcdserverpb.Lease/LeaseTimeToLive": "timetolive",
    "etcdserverpb.Lease/LeaseLeases": "leases",
    "v3lockpb.Lock/Lock": "lock",
    "v3lockpb.Lock/Unlock": "unlock",
    "v3electionpb.Election/Campaign": "campaign",
    "v3electionpb.Election/Proclaim": "proclaim",
    "v3electionpb.Election/Resign": "resign",
    "v3electionpb.Election/Leader": "leader",
    "v3electionpb.Election/Observe": "observe",
}
"""The methods that are intercepted. The others serve operators, or carry credentials."""

_READS = frozenset({"range", "watch", "timetolive", "leases", "leader", "observe"})


def describe_request(name: str, client: str, request: Message) -> ProgramCall:
    """Return the call that a request begins."""
    call = ProgramCall(api="etcd", client=client, name=name, is_write=name not in _READS)
    lease = 0
    match name:
        case "range" | "delete" | "unlock":
            call.keys = [request.key]
        case "put":
            call.keys, lease = [request.key], request.lease
        case "txn":
            parts = [*_parts(request)]
            writes = [
                part for kind, part in parts if kind in {"request_put", "request_delete_range"}
            ]
            call.keys = [part.key for part in writes] + [part.key for _, part in parts]
            call.is_write = bool(writes)
            lease = next((p.lease for kind, p in parts if kind == "request_put" and p.lease), 0)
        case "watch":
            call.keys = [request.create_request.key]
        case "grant" | "revoke" | "keepalive" | "timetolive":
            lease = request.ID
        case "lock" | "campaign":
            call.keys, lease = [request.name], request.lease
        case "proclaim" | "resign":
            call.keys, lease = [request.leader.name, request.leader.key], request.leader.lease
        case "leader" | "observe":
            call.keys = [request.name]
        case _:
            pass
    call.lease = store_lease(lease)
    return call


def describe_response(call: ProgramCall, request: Message, whole: Message | LongResponse) -> None:
    """Add to a call what its response says."""
    response = whole.head if isinstance(whole, LongResponse) else whole
    call.outcome, call.revision = "ok", response.header.revision
    call.applied = True if call.is_write else None
    match call.name:
        case "range" if request.max_create_revision:  # a waiter looks for those before it
            is_empty = not isinstance(whole, LongResponse) and not whole.kvs
            call.is_first = is_empty and bool(request.range_end)
        case "range":
            leased = [item for item in response.kvs if item.lease]
            call.leased = _holder(min(leased, key=lambda one: one.create_revision, default=None))
        case "put":
            call.leased = _holder(request)
        case "delete":
            call.applied = response.deleted > 0
        case "txn":
            call.outcome = "ok" if response.succeeded else "failed"
            changes = [*_changes(request, response)]
            call.applied = bool(changes) if call.is_write else None
            call.leased = next(filter(None, map(_holder, changes)), None)
        case "grant":
            call.lease = store_lease(response.ID)
        case "keepalive":
            call.applied = response.TTL > 0
        case "lock":
            call.leased = LeasedKey(response.key, call.lease)
        case "campaign":
            call.leased = LeasedKey(response.leader.key, call.lease)
        case _:
            pass


def _holder(item: Message | None) -> LeasedKey | None:
    lease = getattr(item, "lease", 0)
    return LeasedKey(item.key, store_lease(lease)) if item is not None and lease else None


def _parts(txn: Message) -> Iterator[tuple[str, Message]]:
    """Yield the operations and compares of a transaction, at any depth."""
    for operation in (*txn.success, *txn.failure):
        kind = operation.WhichOneof(ONEOF)
        if kind == "request_txn":
            yield from _parts(operation.request_txn)
        elif kind is not None:
            yield kind, getattr(operation, kind)
    for compare in txn.compare:
        yield "compare", compare


def _changes(txn: Message, response: Message) -> Iterator[Message]:
    """Yield the puts and deletes that have run. In a long response, each delete counts as one."""
    answers = iter(response.responses)
    for operation in txn.success if response.succeeded else txn.failure:
        kind, answer = operation.WhichOneof(ONEOF), next(answers, None)
        if kind == "request_put":
            yield operation.request_put
        elif kind == "request_txn" and answer is not None:
            yield from _changes(operation.request_txn, answer.response_txn)
        elif kind == "request_delete_range" and (
            answer is None or answer.response_delete_range.deleted
        ):
            yield operation.request_delete_range
