"""Snapshots store the sum of the rows' hashes, so the hash of a row must never change."""

from hashlib import blake2b
from itertools import product

from zraft.machine.database.row_sums import _hash
from zraft.protocol.entries import pack

VALUES = None, 0, -(2**63), 1.5, "", b"", b"\xff" * 200


def plain_hash(values):
    while values and values[-1] is None:
        values = values[:-1]
    return int.from_bytes(blake2b(pack(values), digest_size=7).digest()) if values else None


def test_each_short_row_has_the_hash_of_the_plain_definition():
    for count in range(5):
        for values in product(VALUES, repeat=count):
            assert _hash(*values) == plain_hash(values), values
