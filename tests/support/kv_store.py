"""A key-value store with an index that counts on, spoken to in typed values."""

from zraft.machine.base import Ctx
from zraft.machine.kv.commands import (
    Range,
    Txn,
    encode_cas,
    encode_delete,
    encode_get,
    encode_incr,
    encode_put,
    encode_range,
    encode_txn,
)
from zraft.machine.kv.results import (
    CasResult,
    DeleteResult,
    IncrResult,
    KeyValue,
    RangeResult,
    TxnResult,
    decode_cas_result,
    decode_delete_result,
    decode_get_result,
    decode_incr_result,
    decode_put_result,
    decode_range_result,
    decode_txn_result,
)
from zraft.machine.kv.store import KV
from zraft.machine.levels import NEWEST


class Store:
    """A KV and its index."""

    def __init__(self, level: int = NEWEST.number) -> None:
        self.kv = KV()
        self.kv.level = level
        self.index = 0

    def apply(self, command: bytes) -> bytes:
        self.index += 1
        return self.kv.apply(Ctx(self.index, 1, self.index * 10), command)

    def query(self, request: bytes) -> bytes:
        return self.kv.query(Ctx(self.index, 1, self.index * 10), request)

    def put(self, key: bytes, value: bytes) -> int:
        return decode_put_result(self.apply(encode_put(key, value))).revision

    def delete(self, key: bytes) -> DeleteResult:
        return decode_delete_result(self.apply(encode_delete(key)))

    def cas(self, key: bytes, expect: bytes | None, value: bytes) -> CasResult:
        return decode_cas_result(self.apply(encode_cas(key, expect, value)))

    def incr(self, key: bytes, by: int = 1) -> IncrResult:
        return decode_incr_result(self.apply(encode_incr(key, by)))

    def txn(self, txn: Txn) -> TxnResult:
        return decode_txn_result(self.apply(encode_txn(txn)))

    def get(self, key: bytes) -> KeyValue | None:
        return decode_get_result(self.query(encode_get(key))).item

    def range(self, query: Range) -> RangeResult:
        return decode_range_result(self.query(encode_range(query)))
