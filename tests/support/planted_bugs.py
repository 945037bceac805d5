"""A program with some writes, a lock and a watch, and a bug that can be planted at each step.

    python planted_bugs.py WRITES [POSITION...]

Only a fault at its own step shows a bug. The program then exits with the bug's position:

    1 to WRITES   a deposit is repeated blindly
    91, 92        the holder of a turn at the lock acts without checking that it still holds it
    101, 102      the write of that turn is not fenced
    111, 112      a watch goes on after a compaction, and misses a put or a deletion

planted_bugs.sh is the same program for etcdctl.
"""

import sys
from contextlib import closing, suppress

import zraft
from zraft.errors import Compacted, LockLost, OutcomeUnknown


def deposit(client, position, bugs):
    kv = client.kv if position in bugs else client.once().kv
    while True:
        with suppress(OutcomeUnknown):
            balance = kv.incr(f"accounts/{position}").value
            break
    if balance != 1:
        sys.exit(position)


def take_turn(client, turn, bugs):
    """Return whether the turn's write was made."""
    with suppress(LockLost), client.lock("till") as lock:
        if client.kv.get(lock.key) is None:
            if 90 + turn in bugs:
                sys.exit(90 + turn)
            return False
        with client.once().kv.txn() as txn:
            if 100 + turn not in bugs:
                txn.check(txn.created(lock.key) == lock.token)
            txn.then.put(f"receipts/{turn}", "paid")
        if txn.result.succeeded and client.kv.get(lock.key) is None:
            sys.exit(100 + turn)
        return txn.result.succeeded
    return False


def follow(client, revision, position, bugs):
    """Return whether the price exists after the change at this revision."""
    try:
        with closing(client.kv.watch("prices/", from_revision=revision)) as events:
            return next(events).type == "put"
    except Compacted:
        if position in bugs:
            sys.exit(position)
        return client.kv.get("prices/tea") is not None


def main(writes, *bugs):
    with zraft.Client(timeout=60, once=False) as client:
        for position in range(1, writes + 1):
            deposit(client, position, bugs)
        for turn in (1, 2):
            while not take_turn(client, turn, bugs):
                pass
        kv = client.once().kv
        revision = kv.put("prices/tea", "3").revision
        assert follow(client, revision, 111, bugs)
        kv.delete("prices/tea")
        assert not follow(client, revision + 1, 112, bugs)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
