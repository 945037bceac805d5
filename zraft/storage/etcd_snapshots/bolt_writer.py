"""Writes a bbolt database as a stream, from sorted tables.

    two meta pages · an empty freelist · the tree of each bucket · the tree that names the buckets

A tree is built from its leaves up, so a page follows its children, and the root comes last. The
meta pages come first, yet name the root and the size. So each tree is laid out twice: once from the
sizes of its values alone, and again while it is written.
"""

from collections.abc import Iterable, Iterator, Mapping
from operator import itemgetter
from typing import NamedTuple

from zraft.storage.etcd_snapshots import layout
from zraft.storage.etcd_snapshots.layout import PAGE_BYTES, PAGE_HEADER
from zraft.storage.etcd_snapshots.spool import Row, SortedTable, Spool

LEAF_BYTES = 8 * PAGE_BYTES
"""A leaf ends once it has this size. With one page, values of 2.1 KB would waste half the file."""

FANOUT = 100  # children of a branch; with etcd's keys, they fit into one page
MIN_CHILDREN = 2  # bbolt panics when it rebalances a branch with fewer
FREELIST = layout.FIRST_DATA_PAGE

_ELEMENT_BYTES = layout.LEAF_ELEMENT.size  # that of a branch has the same size
_KEY, _SIZE = itemgetter(0), itemgetter(2)  # of a row


class _Node(NamedTuple):
    """A leaf or a branch. A branch has a row (first key, page id, 0) for each child."""

    page_id: int
    pages: int
    is_leaf: bool
    rows: list[Row]


class _Tree:
    """Lays out the nodes of one B+ tree on consecutive pages."""

    def __init__(self, first_page: int) -> None:
        self._next_page = first_page
        self._levels: list[list[Row]] = []  # nodes that have no parent yet, from the leaves up

    def nodes(self, rows: Iterable[Row]) -> Iterator[_Node]:
        """Yield all nodes in the order of their pages."""
        for leaf in _leaves(rows):
            yield from self._add(leaf, 0)
        for height, children in enumerate(self._levels, 1):  # the list grows meanwhile
            if len(children) > 1:  # only the root is alone on its level
                yield from self._add(children, height)

    def _add(self, rows: list[Row], height: int) -> Iterator[_Node]:
        """Yield a node, and the ancestors that it fills."""
        data_bytes = sum(map(len, map(_KEY, rows))) + sum(map(_SIZE, rows))
        size_bytes = PAGE_HEADER.size + len(rows) * _ELEMENT_BYTES + data_bytes
        node = _Node(self._next_page, -(-size_bytes // PAGE_BYTES), height == 0, rows)
        self._next_page += node.pages
        yield node
        if height == len(self._levels):
            self._levels.append([])
        siblings = self._levels[height]
        siblings.append((rows[0][0] if rows else b"", node.page_id, 0))
        if len(siblings) == FANOUT + MIN_CHILDREN:  # enough remain for the last branch
            self._levels[height] = siblings[FANOUT:]
            yield from self._add(siblings[:FANOUT], height + 1)


def _leaves(rows: Iterable[Row]) -> Iterator[list[Row]]:
    """Divide rows among leaves. An empty tree has one empty leaf."""
    leaf: list[Row] = []
    size_bytes = PAGE_HEADER.size
    for row in rows:
        row_bytes = _ELEMENT_BYTES + len(row[0]) + row[2]
        if leaf and size_bytes + row_bytes > LEAF_BYTES:
            yield leaf
            leaf, size_bytes = [], PAGE_HEADER.size
        leaf.append(row)
        size_bytes += row_bytes
    yield leaf


class BoltWriter:
    """The bytes of a database. Creating it and iterating over it may raise OSError."""

    def __init__(self, spool: Spool, buckets: Mapping[bytes, SortedTable]) -> None:
        """Lay out the buckets, whose values are in `spool`. They must not change any more."""
        self._spool = spool
        self._trees: list[tuple[SortedTable, int, int]] = []  # with first page and flags
        self._pages = FREELIST + 1
        names = SortedTable(spool)
        for name, table in buckets.items():
            names.put(name, layout.BUCKET_HEADER.pack(self._place(table, 0), 0))
        self._root = self._place(names, layout.BUCKET_FLAG)

    @property
    def size_bytes(self) -> int:
        """The size of the database."""
        return self._pages * PAGE_BYTES

    def __iter__(self) -> Iterator[bytes]:
        yield self._meta_page(0)
        yield self._meta_page(1)
        yield PAGE_HEADER.pack(FREELIST, layout.FREELIST_PAGE, 0, 0).ljust(PAGE_BYTES, b"\0")
        for table, first_page, flags in self._trees:
            for node in _Tree(first_page).nodes(table):
                yield self._encode(node, flags)

    def _place(self, table: SortedTable, flags: int) -> int:
        """Reserve the next pages for a tree, and return its root."""
        self._trees.append((table, self._pages, flags))
        for node in _Tree(self._pages).nodes(table):
            root, self._pages = node.page_id, node.page_id + node.pages
        return root

    def _meta_page(self, page_id: int) -> bytes:
        """Return a meta page. Transaction n writes page n % 2, so its id is that of the page."""
        constants = layout.MAGIC, layout.VERSION, PAGE_BYTES, 0
        meta = layout.META.pack(*constants, self._root, 0, FREELIST, self._pages, page_id)
        checksum = layout.META_CHECKSUM.pack(layout.meta_checksum(meta))
        header = PAGE_HEADER.pack(page_id, layout.META_PAGE, 0, 0)
        return (header + meta + checksum).ljust(PAGE_BYTES, b"\0")

    def _encode(self, node: _Node, flags: int) -> bytes:
        kind = layout.LEAF_PAGE if node.is_leaf else layout.BRANCH_PAGE
        elements = [PAGE_HEADER.pack(node.page_id, kind, len(node.rows), node.pages - 1)]
        data: list[bytes] = []
        position = len(node.rows) * _ELEMENT_BYTES  # from an element to its key
        values = self._spool.read(node.rows) if node.is_leaf else [b""] * len(node.rows)
        for (key, where, size_bytes), value in zip(node.rows, values, strict=True):
            if node.is_leaf:
                elements.append(layout.LEAF_ELEMENT.pack(flags, position, len(key), size_bytes))
            else:
                elements.append(layout.BRANCH_ELEMENT.pack(position, len(key), where))
            data += key, value
            position += len(key) + size_bytes - _ELEMENT_BYTES
        return b"".join(elements + data).ljust(node.pages * PAGE_BYTES, b"\0")
