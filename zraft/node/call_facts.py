"""Describes the requests and replies of zraft's own clients for the faults and the record."""

from collections.abc import Iterator
from contextlib import suppress

import msgspec

from zraft.errors import DecodeError
from zraft.faults.calls.call import LeasedKey, ProgramCall
from zraft.faults.calls.store import is_timer
from zraft.machine.base import CommandError
from zraft.machine.kv import commands, results
from zraft.machine.kv.describe import OPERATIONS
from zraft.machine.objects.addressed import Addressed, decode_addressed, is_addressed
from zraft.machine.objects.calls import decode_call
from zraft.protocol.client import Code, Consistency, Reply, Request
from zraft.protocol.request_ids import format_write_id
from zraft.protocol.wire import decode_part

Operation = commands.Command | commands.Query | Addressed | None
"""What a request asks of the store or of a class beside it; None for another state machine."""

_ERRORS = {int(code): code.name.lower().replace("_", " ") for code in Code}


def client_of(request_id: int) -> str:
    """Name a client by the nonce of its request ids, which is the same at every node."""
    return f"{request_id >> 32:08x}"


def operation_of(request: Request) -> Operation:
    """Decode a request to the store."""
    with suppress(CommandError):
        if is_addressed(request.body):
            return decode_addressed(request.body)
        if request.consistency == Consistency.WRITE:
            return commands.decode_command(request.body)
        return commands.decode_query(request.body)[0]
    return None


def describe_request(request: Request, operation: Operation) -> ProgramCall:
    """Return the call that a request begins."""
    is_write = request.consistency == Consistency.WRITE
    if operation is None or isinstance(operation, Addressed):
        name = "command" if is_write else "query"
    else:
        name = OPERATIONS[type(operation)].call
    call = ProgramCall(
        api="zraft", client=client_of(request.request_id), name=name, is_write=is_write
    )
    if is_write and request.session:
        call.write_id = format_write_id((request.session, request.sequence))
    if operation is None:
        call.method = _method_in(request.body)
    if isinstance(operation, Addressed):
        call.keys, call.method = [operation.name.encode()], _method_in(operation.call)
        return call
    parts: list[object] = [operation]
    if isinstance(operation, commands.Txn):
        parts = sorted(_parts(operation), key=_is_read)
        call.is_write = not all(map(_is_read, parts))
    keys = (getattr(part, "key", None) or getattr(part, "start", None) for part in parts)
    call.keys = [key for key in keys if key]
    call.lease = next(filter(None, (getattr(part, "lease", 0) for part in parts)), 0)
    if isinstance(operation, commands.Renew) and operation.leases:
        call.lease = operation.leases[0]
    return call


def describe_reply(call: ProgramCall, operation: Operation, reply: Reply) -> None:
    """Add to a call what its reply says."""
    if reply.code not in {Code.OK, Code.UNCONFIRMED}:
        # Not the reason in the body: a state machine's may quote a value.
        call.fail(_ERRORS.get(reply.code, "unknown"))
        call.applied = False if call.is_write and reply.code != Code.UNKNOWN else None
        return
    call.outcome, call.applied = "ok", True if call.is_write else None
    if operation is not None and not isinstance(operation, Addressed):
        with suppress(DecodeError):
            call.revision = results.decode_put_result(reply.body).revision  # all begin with it
            _describe_result(call, operation, reply.body)


def changes_in(reply: Reply) -> list[results.Event]:
    """Return the events of a reply to a watch; none if it is any other reply."""
    with suppress(DecodeError):
        if reply.code in {Code.OK, Code.PART}:
            body = decode_part(reply.body).body if reply.code == Code.PART else reply.body
            return results.decode_changes_result(body).events
    return []


def _method_in(body: bytes) -> str:
    with suppress(msgspec.MsgspecError, UnicodeDecodeError, RecursionError):  # it calls no class
        return decode_call(body).name[:200]
    return ""


def _describe_result(call: ProgramCall, operation: Operation, body: bytes) -> None:
    match operation:
        case commands.Set():
            call.leased = _holder(operation)
        case commands.Delete():
            call.applied = results.decode_delete_result(body).deleted > 0
        case commands.Cas():
            call.applied = results.decode_cas_result(body).succeeded
            call.outcome = "ok" if call.applied else "failed"
        case commands.Txn():
            result = results.decode_txn_result(body)
            changes = [*_changes(operation, result)]
            call.outcome = "ok" if result.succeeded else "failed"
            call.applied = bool(changes) if call.is_write else None
            call.leased = next(filter(None, map(_holder, changes)), None)
        case commands.Grant():
            call.lease = results.decode_lease_result(body).lease
        case commands.Get():
            call.leased = _holder(results.decode_get_result(body).item)
        case commands.Range():
            leased = [item for item in results.decode_range_result(body).items if item.lease]
            call.leased = _holder(min(leased, key=lambda one: one.create_revision, default=None))
        case _:
            pass


def _holder(part: object) -> LeasedKey | None:
    if isinstance(part, commands.Set | results.KeyValue) and part.lease:
        return None if is_timer(part.key, part.value) else LeasedKey(part.key, part.lease)
    return None


def _is_read(part: object) -> bool:
    return isinstance(part, commands.Get | commands.Range | commands.Compare)


def _parts(txn: commands.Txn) -> Iterator[object]:
    """Yield the operations and compares of a transaction, at any depth."""
    for operation in (*txn.then, *txn.otherwise):
        if isinstance(operation, commands.Txn):
            yield from _parts(operation)
        else:
            yield operation
    yield from txn.compares


def _changes(txn: commands.Txn, result: results.TxnResult) -> Iterator[commands.Step]:
    """Yield the operations that have changed a key."""
    branch = txn.then if result.succeeded else txn.otherwise
    for operation, response in zip(branch, result.responses, strict=False):
        if isinstance(operation, commands.Txn):
            if isinstance(response, results.TxnResult):
                yield from _changes(operation, response)
        elif isinstance(operation, commands.Put | commands.Set):
            yield operation
        elif not _is_read(operation):
            deleted = response.items if isinstance(response, results.RangeResult) else response
            if deleted:
                yield operation
