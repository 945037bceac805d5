"""Seeded commands for a small store that is often full. They only use what level 4 knows."""

import random
from zlib import crc32

from zraft.core.model import Command, EntryType
from zraft.machine.kv.store import KV
from zraft.machine.levels import encode_level
from zraft.machine.replica import Replica
from zraft.protocol.entries import EntryCodec, pack

KEYS = [b"k%d" % number for number in range(12)]


def draw(rng, index, revision):
    """Return the command for an index, as fields: the encoders differ between versions."""
    key, other = rng.sample(KEYS, 2)
    value = rng.choice([b"7", bytes(rng.randrange(900))])
    lease = max(1, index - rng.randrange(20))
    ttl_ms = rng.choice([30, 500, 5000])
    bounds = [rng.choice([16, 10**6]), rng.choice([800, 10**6]), rng.choice([4000, 10**5])]
    weighted = [
        (8, [1, key, value]),
        (3, [2, key]),
        (2, [3, key, b"7", value]),
        (2, [8, key, 1]),
        (4, [11, key, value, 0, False, ttl_ms]),
        (4, [11, key, value, lease, True, 0]),
        (2, [13, ttl_ms, 0, rng.random() < 0.5]),
        (2, [14, lease]),
        (2, [15, lease, lease + 1]),
        (2, [16, *range(max(1, index - 200), index)]),
        (3, [4, [], [[2, key], [11, other, value, lease, False, 0]], []]),
        (2, [4, [], [[1, key, value], [1, other, value]], []]),
        (0.5, [4, [], [[rng.choice([6, 12]), key, b""]], []]),
        (1, [9, max(1, revision - rng.randrange(30))]),
        (0.5, [10, *bounds, rng.choice([3000, 9000, 30_000])]),
    ]
    return pack(rng.choices([one for _, one in weighted], [weight for weight, _ in weighted])[0])


def fingerprint(level, seed, entries=1500):
    """Return a hash of all results, digests, sizes and snapshots of a seeded log."""
    rng, replica, codec = random.Random(seed), Replica(KV()), EntryCodec()
    crc = 0
    for index in range(1, entries):
        command = Command(draw(rng, index, replica.machine.revision))
        if index == 1:
            command = Command(encode_level(level), EntryType.LEVEL)
        replica.apply(index, codec.encode(command, term=1, log_time_ms=10 * index))
        crc = crc32(pack([replica.digest(), replica.machine.size_bytes]), crc)
        if index % 100 == 0:
            crc = crc32(b"".join(chunk for _, chunk in replica.snapshot()), crc)
    return crc
