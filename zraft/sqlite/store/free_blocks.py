"""The blocks that no reader of a snapshot looks at, because they are SQLite's free pages."""

from zraft.machine.base import run_steps
from zraft.machine.database.free_pages import FreePages
from zraft.sqlite.store.layout import BLOCK_BYTES, free_page_count, page_bytes
from zraft.sqlite.store.reader import Reader


def free_blocks(reader: Reader) -> set[int]:
    """Return their numbers; none if pages have another size than blocks."""
    header = reader.block(0)
    if page_bytes(header) != BLOCK_BYTES or not free_page_count(header):
        return set()
    free = FreePages(reader.snapshot.head.block_count)
    run_steps(free.load(reader.block))
    return {page for page, used_bytes in free.used_bytes() if not used_bytes}  # not the trunks
