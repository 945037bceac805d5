"""Guarded puts: "if this key has that mod_revision, then put it, else get it".

Kubernetes writes this way. To create a key, it compares with revision 0 and may leave out the get.
If the guard holds, such a transaction is a put with another result, so it can join a batch
(ADR 20). Everything else, including each conflict and each refusal, is left to `txn`.
"""

from collections.abc import Iterable
from typing import Annotated, Literal

import msgspec

from zraft.machine.batches import Plan
from zraft.machine.kv.commands import SET, TXN, Key, Relation, Target
from zraft.machine.kv.history import MOD
from zraft.machine.kv.items import Items
from zraft.machine.kv.keyspace import Pair
from zraft.protocol.client import Natural
from zraft.protocol.entries import pack
from zraft.protocol.wire import MAX_REQUEST_BYTES

HEAD = bytes((0x94, TXN, 0x91, 0x94, Target.MOD_REVISION, Relation.EQUAL))
"""The first bytes of a transaction with such a guard. 0x9N begins an array of N."""

_Guard = tuple[Literal[4], Literal[1], Key, Natural]  # MOD_REVISION, EQUAL
_Put = tuple[Literal[11], Key, bytes, Literal[0], bool, Literal[0]]  # SET, without lease or ttl
_Get = tuple[Literal[7], Key, None, Natural, Literal[0]]  # RANGE of one key, without flags
_Otherwise = Annotated[list[_Get], msgspec.Meta(max_length=1)]  # it does not run, but must be valid
_decode = msgspec.msgpack.Decoder(tuple[Literal[4], tuple[_Guard], tuple[_Put], _Otherwise]).decode
_RESPONSES = ((SET, None),)


def only_key(command: bytes) -> bytes:
    """Return the key of a guarded put that names no other; empty for any other command."""
    if not command.startswith(HEAD):
        return b""
    try:
        _, (guard,), (put,), gets = _decode(command)
    except msgspec.MsgspecError:
        return b""
    key = put[1]
    return key if guard[2] == key and (not gets or gets[0][1] == key) else b""


def plan_puts(commands: Iterable[bytes], items: Items, first_revision: int) -> Plan[Pair]:
    """Plan the first commands, as far as they are guarded puts whose guards hold."""
    puts: dict[bytes, bytes] = {}
    results: list[bytes] = []
    for revision, command in enumerate(commands, first_revision):
        if len(command) > MAX_REQUEST_BYTES:
            break  # the level decides whether it is refused
        try:
            _, (guard,), (put,), _ = _decode(command)
        except msgspec.MsgspecError:
            break
        _, _, guarded_key, expected = guard
        _, key, value, _, wants_previous, _ = put
        if wants_previous or key != guarded_key:
            break
        if key in puts:
            break  # its guard has to see the earlier put, which `items` does not have yet
        item = items.get(key)
        if expected != (0 if item is None else item[MOD]):
            break
        puts[key] = value
        results.append(pack((revision, True, _RESPONSES)))
    return [*puts.items()], results
