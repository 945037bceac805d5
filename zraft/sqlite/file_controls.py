"""How the DB-API layer tells the VFS what a statement is going to do.

It announces a write with a file control. SQLite leaves the numbers above 100 to applications, and
a local file ignores these.
"""

WILL_WRITE = 0x7A01
"""With the argument 1, the statement that starts now is going to write; 0 ends any announcement.

SQLite asks for a read lock first, also for a write. After an announcement, the VFS takes the
writer's turn with that first lock, so the snapshot cannot be stale.
"""

MAY_WRITE = 0x7A02
"""The statement that starts now may write, to any database of its connection.

If it does, and its snapshot is stale, SQLite starts it again. Then it counts as announced. All its
waits for the write lock share one timeout.
"""


class Query:
    """Says whether a query outside a transaction starts now. Only that may reuse a check.

    This is no file control, whose withdrawal Ctrl-C could skip.
    """

    is_starting = False
    slow: tuple[str, str] | None = None
    """The other way: a database, and what was slow in its transaction that has just ended."""
