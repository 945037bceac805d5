"""Test values that look like lost sectors, or like the headers of the log's batches.

The simulator and the power cuts of real nodes pad their values with them.
"""

from zraft.core.model import Random
from zraft.storage.batch import HEADER_BYTES, BatchType, encode_batch
from zraft.storage.sectors import ESCAPE, SECTOR_BYTES

_HEADER = encode_batch(BatchType.RECORDS, 1 << 40, b"later", chain=0, seed=0)[0][:HEADER_BYTES]


def awkward_bytes(random: Random, count: int, *, lone: bytes = b"\1") -> bytes:
    """Return `count` bytes of up to three kinds. Sparse parts have `lone` once in each sector."""
    patterns = (b"\0", lone.ljust(SECTOR_BYTES, b"\0"), _HEADER + b"_", _HEADER[:4], ESCAPE, b"x")
    cuts = sorted(int(random.random() * count) for _ in range(2))
    parts = []
    for size in (cuts[0], cuts[1] - cuts[0], count - cuts[1]):
        pattern = patterns[int(random.random() * len(patterns))]
        parts.append((pattern * (size // len(pattern) + 1))[:size])
    return b"".join(parts)
