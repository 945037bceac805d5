"""A blind retry: a deposit is repeated after an error, although it was applied.

    zraft run --etcd --nemesis client -- python examples/bugs/retry.py bug       # or: repair

It exits with 1 if the balance is not the number of deposits.
"""

import sys
import time
import uuid
from contextlib import suppress

from etcd_json import CallError, Etcd, arguments, put, unchanged


def deposit_blindly(etcd: Etcd) -> None:
    """The bug: an error is taken to mean that nothing was written."""
    while True:
        balance, revision = etcd.get("balance")
        checks = [unchanged("balance", revision)]
        writes = [put("balance", int(balance or 0) + 1)]
        with suppress(CallError):
            if etcd.call("kv/txn", compare=checks, success=writes).get("succeeded"):
                return


def deposit_once(etcd: Etcd) -> None:
    """The repair: the deposit writes a receipt, and is applied only if there is none yet."""
    receipt = f"receipts/{uuid.uuid4()}"
    while True:
        balance, revision = etcd.get("balance")
        checks = [unchanged("balance", revision), unchanged(receipt, 0)]
        writes = [put("balance", int(balance or 0) + 1), put(receipt, "paid")]
        with suppress(CallError):
            if etcd.call("kv/txn", compare=checks, success=writes).get("succeeded"):
                return
        if etcd.get(receipt)[0]:
            return


def main() -> bool:
    """Make deposits until the time is up; return whether the balance is right."""
    is_repaired, end = arguments(__doc__)
    deposit = deposit_once if is_repaired else deposit_blindly
    etcd, deposits = Etcd(), 0
    before = int(etcd.get("balance")[0] or 0)
    while time.monotonic() < end:
        deposit(etcd)
        deposits += 1
        time.sleep(0.05)
    grown = int(etcd.get("balance")[0] or 0) - before
    print(f"{deposits} deposits of 1; the balance grew by {grown}")
    return grown == deposits


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
