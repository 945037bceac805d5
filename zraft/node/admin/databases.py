"""Estimates how much of the quota the largest database of `zraft.sqlite` takes.

To a node, such a database is only keys: `sqlite/NAME/b/BLOCK`. Their values are compressed, so the
size of the file says little. A sum would visit millions of keys, and a running total would slow
every write down. So this takes a sample.
"""

from collections import Counter

from zraft.machine.kv.commands import prefix_end
from zraft.machine.kv.store import KV

ROOT = b"sqlite/"
SAMPLES = 256


def largest_database_bytes(store: KV) -> int:
    """Return the estimate; 0 if the store has no database."""
    sizes = Counter[bytes]()
    for key, size_bytes in store.sample_sizes(ROOT, prefix_end(ROOT), SAMPLES):
        name, _, rest = key.removeprefix(ROOT).partition(b"/")
        if rest.startswith(b"b/"):
            sizes[name] += size_bytes
    return max(sizes.values(), default=0)
