"""A short test with a blind retry at its first write, which no seed strikes.

    zraft run -n 1 --exhaustive -- python examples/bugs/checkout.py bug       # or: repair

It charges a card and writes an order. It exits with 1 if the card was not charged exactly once.
"""

from __future__ import annotations

import sys

import zraft
from zraft.errors import OutcomeUnknown


def charge_blindly(client: zraft.Client) -> None:
    """The bug: after an error, the first attempt may have been applied too."""
    try:
        client.kv.incr("card")
    except OutcomeUnknown:
        client.kv.incr("card")


def charge_once(client: zraft.Client) -> None:
    """The repair: a session recognizes the repetition."""
    client.once().kv.incr("card")


if __name__ == "__main__":
    if sys.argv[1:] not in (["bug"], ["repair"]):
        sys.exit(__doc__)
    with zraft.Client() as client:
        (charge_once if sys.argv[1] == "repair" else charge_blindly)(client)
        for line in range(3):
            client.once().kv.put(f"order/{line}", "tea")
        charges = int(client.kv.get("card") or 0)
    print(f"charges on the card: {charges}")
    sys.exit(charges != 1)
