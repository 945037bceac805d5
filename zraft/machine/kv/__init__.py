"""The built-in key-value store: revisions, history, transactions, leases and watches.

commands   The key-value store's commands, queries and results: bytes to typed values and back.
describe   What an entry says, for a cell of a few characters.
history    The past of the store's keys: for each change, what the key was before.
key_order  Keys in order, of which thousands can come and go in one step.
keyspace   The keys of the store: what they are, what they were, and what a snapshot still has
           to write.
leases     Leases of the key-value store: keys that end together, unless somebody renews them.
quota      What the key-value store does when it reaches `max_bytes`, from level 5 on.
refusals   Every text with which the store refuses a command or a query.
results    The key-value store's results: made by the store, read by the client.
snapshot   Snapshots of the key-value store: a frozen view that the store writes past, and how
           to read one.
store      The built-in state machine: an ordered key-value store with revisions.
txn        Transactions of the store: which branches run, whether they can, and what they do.
watch      What changed in a range of keys after a revision: what the store tells those who
           watch it.
"""

from typing import TYPE_CHECKING

from zraft._compat import moved_name

if TYPE_CHECKING:
    from zraft.machine.kv.store import KV as KV
else:

    def __getattr__(name: str) -> object:
        """Export `KV`, because cluster files and backups name it `zraft.machine.kv:KV`."""
        if name != "KV":
            return moved_name(__name__, name)
        from zraft.machine.kv.store import KV

        return KV
