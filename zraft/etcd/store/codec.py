"""Fast forms of the store's codec, for the commands and results that the gateway handles most.

The decoders are typed, so they check a whole page in C. What they reject, such as an array that a
later version has made longer, goes to the store's own decoders.
"""

from collections.abc import Callable, Sequence
from typing import Annotated, Any, NamedTuple

import msgspec

from zraft.core.records import new_record
from zraft.machine.kv import results
from zraft.machine.kv.commands import RANGE, SET, TXN, Relation, Set, Target
from zraft.machine.kv.results import ChangesResult, Event, KeyValue, TxnResult

_MOD_REVISION, _EQUAL = int(Target.MOD_REVISION), int(Relation.EQUAL)
_pack = msgspec.msgpack.Encoder().encode


def encode_guarded_put(put: Set, mod_revision: int, *, else_get: bool) -> bytes:
    """Return what `encode_txn` does for a put that depends on its key's revision; check nothing."""
    key = put.key
    otherwise = ((RANGE, key, None, 0, 0),) if else_get else ()
    return _pack((TXN, ((_MOD_REVISION, _EQUAL, key, mod_revision),), ((SET, *put),), otherwise))


def _typed[Result](
    fields: Any, make: Callable[..., Result], general: Callable[[bytes], Result]
) -> Callable[[bytes], Result]:
    decode_fields = msgspec.msgpack.Decoder(fields).decode

    def decode(data: bytes) -> Result:
        try:
            return make(*decode_fields(data))
        except msgspec.MsgspecError:
            return general(data)

    return decode


class _Page(NamedTuple):
    revision: int
    items: list[KeyValue]
    total: int
    more: bool
    rest: bytes = b""


class _Changes(NamedTuple):
    revision: int
    items: list[KeyValue]
    through: int
    extra: int
    previous: Sequence[KeyValue | None] = ()


def _changes(
    revision: int, items: list[KeyValue], through: int, extra: int, old: Sequence[KeyValue | None]
) -> ChangesResult:
    events = [
        new_record(
            Event, ("put" if version else "delete", key, value, changed, created, version, lease)
        )
        for key, value, created, changed, version, lease in items
    ]
    return ChangesResult(revision, events, through, extra, [*old])


def _one_put(revision: int, succeeded: bool, _: object) -> TxnResult:
    return TxnResult(revision, succeeded, [None])


_WithItem = tuple[int, KeyValue | None]
_WithOnePut = tuple[int, bool, tuple[tuple[Annotated[int, msgspec.Meta(ge=SET, le=SET)], None]]]

decode_put_result = _typed(tuple[int], results.PutResult, results.decode_put_result)
decode_set_result = _typed(_WithItem, results.SetResult, results.decode_set_result)
decode_get_result = _typed(_WithItem, results.GetResult, results.decode_get_result)
decode_txn_result = _typed(_WithOnePut, _one_put, results.decode_txn_result)
decode_range_result = _typed(_Page, results.RangeResult, results.decode_range_result)
decode_changes_result = _typed(_Changes, _changes, results.decode_changes_result)
