"""The built-in key-value store: revisions, history, transactions, leases and watches.

store       `KV`, the state machine
commands    commands and queries: their types, limits and codec
results     results: their types and codec
refusals    the text of every refusal
keyspace    the current keys, with their hash and size
items       items, their packed form, and the table of the current ones
key_order   a sorted set of keys
history     earlier revisions, their retention and compaction
past        pages of a range at an earlier revision
pins        ranges that stay readable while a client pages through them
difference  how a pinned range differs from the current one
txn         evaluation of transactions
guarded     transactions that are applied like puts, in batches
leases      the lease table
watch       the changes of a key range after a revision
quota       the size limit, `store.max_bytes`
snapshot    the snapshot format, and copy-on-write views
sharing     what a restore reuses of the state that it replaces
streamed    a snapshot of items that come from elsewhere
describe    the name, label and text of each operation
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from zraft.machine.kv.store import KV as KV
else:

    def __getattr__(name: str) -> object:
        """Export `KV`, because cluster files and backups name it `zraft.machine.kv:KV`."""
        if name != "KV":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from zraft.machine.kv.store import KV

        return KV
