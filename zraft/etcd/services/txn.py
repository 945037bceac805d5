"""Transactions: etcd's request as one command of the store."""

from collections.abc import Iterator, Sequence

from zraft.etcd.rpc import errors
from zraft.etcd.rpc.call import Call
from zraft.etcd.rpc.errors import Code, RpcError
from zraft.etcd.rpc.keys import range_end, required_key, store_lease
from zraft.etcd.rpc.long_response import LongResponse
from zraft.etcd.rpc.messages import ONEOF, CompareResult, CompareTarget, Message
from zraft.etcd.services.draft import Draft
from zraft.etcd.services.ranges import select
from zraft.etcd.services.selection import Selection
from zraft.etcd.services.txn_response import Plan, ResponseBuilder, Step
from zraft.etcd.store.backend import Backend
from zraft.machine.kv.commands import (
    MAX_OPERATIONS,
    Compare,
    DeleteAll,
    Operation,
    Relation,
    Set,
    Target,
    Txn,
    changes_once,
    encode_level_query,
    encode_txn,
)
from zraft.machine.kv.results import decode_level_result, decode_txn_result
from zraft.machine.rights.needs import Needs, needs_of
from zraft.protocol.entries import MAX_U64

_TARGETS = {
    CompareTarget.VERSION: (Target.VERSION, "version"),
    CompareTarget.CREATE: (Target.CREATE_REVISION, "create_revision"),
    CompareTarget.MOD: (Target.MOD_REVISION, "mod_revision"),
    CompareTarget.VALUE: (Target.VALUE, "value"),
    CompareTarget.LEASE: (Target.LEASE, "lease"),
}
_RELATIONS = {
    CompareResult.EQUAL: Relation.EQUAL,
    CompareResult.GREATER: Relation.GREATER,
    CompareResult.LESS: Relation.LESS,
    CompareResult.NOT_EQUAL: Relation.NOT_EQUAL,
}
_NOTHING = Txn((), ())


def put_operation(request: Message) -> Set:
    """Return the store's operation for a `PutRequest`; RpcError if it is invalid."""
    key = required_key(request)
    if request.ignore_value and request.value:
        raise RpcError(*errors.VALUE_PROVIDED)
    if request.ignore_lease and request.lease:
        raise RpcError(*errors.LEASE_PROVIDED)
    value = None if request.ignore_value else request.value
    lease = None if request.ignore_lease else store_lease(request.lease)
    return Set(key, value, lease, request.prev_kv)


async def run_txn(backend: Backend, call: Call, request: Message) -> Message | LongResponse:
    """Run a `TxnRequest`, and return its `TxnResponse`."""
    draft = Draft(call)
    try:
        plan = _plan(draft, request, MAX_OPERATIONS)
    except RpcError as error:
        if error.status != errors.TOO_MANY_OPERATIONS:
            raise
        plan = _plan(draft, request, await _max_operations(backend, call))
    txn = _command(plan)
    if not (changes_once(txn.then) and changes_once(txn.otherwise)):
        raise RpcError(*errors.DUPLICATE_KEY)
    # A read at a given revision does not depend on the transaction, so it comes first. If it
    # fails, its branch must not run, but the other one may.
    failures = [await _read_history(backend, steps) for steps in plan[1:]]
    if any(failures):  # the node will not see that branch
        needs = needs_of(txn)
        ranges = [step.query[:2] for step in _all_steps([plan]) if isinstance(step, Selection)]
        await backend.users.require(call, "txn", Needs([*needs.reads, *ranges], needs.writes))
    txn = Txn(txn.compares, () if failures[0] else txn.then, () if failures[1] else txn.otherwise)
    steps = _all_steps([plan])
    deletes_many = any(isinstance(step, DeleteAll) and step.end is not None for step in steps)
    result = await backend.write(
        call, encode_txn(txn), decode_txn_result, deletes_many=deletes_many
    )
    if (failure := failures[0] if result.succeeded else failures[1]) is not None:
        raise failure
    return await ResponseBuilder(backend, draft, plan, result).build()


async def _max_operations(backend: Backend, call: Call) -> int:
    """Return the limit in force. Only a transaction beyond the default has to ask for it."""
    return (await backend.read(call, encode_level_query(), decode_level_result)).txn_operations


def _plan(draft: Draft, request: Message, max_operations: int) -> Plan:
    """Check a request as etcd does: nested transactions share the limit with those around them."""
    count = max(len(request.compare), len(request.success), len(request.failure))
    if count > max_operations:
        raise RpcError(*errors.TOO_MANY_OPERATIONS)
    return Plan(
        [_compare(compare) for compare in request.compare],
        [_step(draft, operation, max_operations - count) for operation in request.success],
        [_step(draft, operation, max_operations - count) for operation in request.failure],
    )


def _step(draft: Draft, operation: Message, max_operations: int) -> Step:
    match operation.WhichOneof(ONEOF):
        case "request_put":
            return put_operation(operation.request_put)
        case "request_range":
            return Selection(draft, operation.request_range)
        case "request_delete_range":
            request = operation.request_delete_range
            return DeleteAll(required_key(request), range_end(request), request.prev_kv)
        case "request_txn":
            return _plan(draft, operation.request_txn, max_operations)
        case _:
            raise RpcError(*errors.KEY_NOT_FOUND)  # etcd's answer to an empty operation


def _compare(compare: Message) -> Compare:
    key = required_key(compare)
    if compare.target not in _TARGETS or compare.result not in _RELATIONS:
        raise RpcError(Code.INVALID_ARGUMENT, "zraft: unknown target or result in a compare")
    (target, field), relation = _TARGETS[compare.target], _RELATIONS[compare.result]
    operand = getattr(compare, field)
    if target is not Target.VALUE and operand < 0:
        if target is Target.LEASE and relation in {Relation.EQUAL, Relation.NOT_EQUAL}:
            operand = store_lease(operand)
        else:  # the store has no negative numbers, so the outcome is known
            holds = relation in {Relation.NOT_EQUAL, Relation.GREATER}
            relation, operand = Relation.LESS, MAX_U64 if holds else 0
    return Compare(target, relation, key, operand, range_end(compare))


def _command(plan: Plan) -> Txn:
    success, failure = ([_operation(step) for step in steps] for steps in plan[1:])
    return Txn(plan.compares, success, failure)


def _operation(step: Step) -> Operation:
    if isinstance(step, Plan):
        return _command(step)
    if isinstance(step, Selection):
        return _NOTHING if step.request.revision > 0 else step.query
    return step


async def _read_history(backend: Backend, steps: Sequence[Step]) -> RpcError | None:
    """Read the ranges of a branch that name a revision; return the error if one is not there."""
    try:
        for step in _all_steps(steps):
            if isinstance(step, Selection) and step.request.revision > 0:
                await select(backend, step, serializable=False)
    except RpcError as error:
        if error.code is not Code.OUT_OF_RANGE:
            raise
        return error
    return None


def _all_steps(steps: Sequence[Step]) -> Iterator[Step]:
    for step in steps:
        if isinstance(step, Plan):
            yield from _all_steps([*step.success, *step.failure])
        else:
            yield step
