"""Planted bugs around restored and damaged disks. `catalog` names them."""

from msgspec.structs import replace

from zraft.node.discovery.restore_proofs import TokenLedger
from zraft.storage.restore_proofs import TokenRecord
from zraft.topology.keys import KeyPair

_derive = TokenLedger._derive
_save = TokenLedger._save


def save_series_only(self: TokenLedger, record: TokenRecord) -> bool:
    """Keep in memory for whom tokens were made."""
    _save(self, replace(record, made_for=()))
    self._record = record
    return True


def derive_without_series(self: TokenLedger, number: int) -> KeyPair:
    """Derive the same tokens again after the record was lost."""
    record, self._record = self._record, replace(self._record, series="")
    token = _derive(self, number)
    self._record = record
    return token
