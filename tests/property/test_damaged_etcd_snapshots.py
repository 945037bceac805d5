"""A damaged snapshot of etcd is refused by name, or gives a state that a node can load."""

import random
from collections import Counter

import pytest

from tests.support.etcd_files import database, delete, lease, message, put, revision, with_hash
from zraft.cluster.backup.etcd_backups import EtcdBackup
from zraft.errors import CorruptLogError, ForeignDataError
from zraft.machine.base import Ctx
from zraft.machine.kv.store import KV
from zraft.machine.replica import Replica

ROUNDS = 400
SOUND = database(
    1024,
    key=[put(n, b"k%d" % (n % 9), b"v" * n, version=n, lease=n % 3 * -7) for n in range(2, 30)]
    + [delete(30, b"k1"), put(31, b"large", bytes(3000))],
    lease=[lease(-7, 60), lease(-14, 60, 5)],
    meta=[(b"finishedCompactRev", revision(2))],
    cluster=[(b"clusterVersion", b"3.5.0")],
    alarm=[(message(1, 1), b"")],
    authUsers=[(b"root", b"secret")],
)
IN_USE = [offset for offset, byte in enumerate(SOUND) if byte]


def damage(rng, sound):
    """Return a file with some changes, mostly beside bytes that mean something."""
    data = bytearray(sound)
    for _ in range(rng.choice([1, 1, 2, 5])):
        at = rng.choice(IN_USE) + rng.choice([0, 0, 1, 3])
        match rng.choices(["bit", "byte", "run", "page"], [8, 4, 2, 1])[0]:
            case "bit":
                data[at] ^= 1 << rng.randrange(8)
            case "byte":
                data[at] = rng.choice([0, 1, 2, 0x7F, 0x80, 0xFF])
            case "run":
                size = rng.choice([2, 4, 8, 10])
                data[at : at + size] = rng.choice(
                    [bytes(size), b"\xff" * size, rng.randbytes(size)]
                )
            case "page":
                source, target = (1024 * rng.randrange(len(SOUND) // 1024) for _ in range(2))
                data[target + 8 : target + 1024] = data[source + 8 : source + 1024]
    return data[: rng.randrange(len(data))] if rng.random() < 0.05 else data


def restore(path):
    """Load the file's state as a node does."""
    backup = EtcdBackup(path)
    replica, meta = Replica(KV()), backup.backup.meta
    replica.restore(Ctx(meta.index, meta.term, meta.log_time_ms), backup.sections())
    assert replica.digest() == meta.digest


@pytest.mark.slow
def test_without_a_hash_it_is_refused_or_loads(tmp_path):
    path, outcomes = tmp_path / "db", Counter()
    for seed in range(ROUNDS):
        path.write_bytes(damage(random.Random(seed), SOUND))
        try:
            restore(path)
            outcomes["loaded"] += 1
        except (CorruptLogError, ForeignDataError) as error:
            outcomes["refused" if error.what.startswith(str(path)) else f"unnamed: {seed}"] += 1
    assert outcomes.keys() == {"loaded", "refused"}
    assert min(outcomes.values()) > ROUNDS // 10


def test_with_a_hash_every_change_is_refused(tmp_path):
    path, sound = tmp_path / "snapshot.db", with_hash(SOUND)
    for seed in range(ROUNDS // 5):
        data = damage(random.Random(seed), sound)
        if data != sound:
            path.write_bytes(data)
            with pytest.raises((CorruptLogError, ForeignDataError), match=r"snapshot\.db"):
                EtcdBackup(path).require_hash()
