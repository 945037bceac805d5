"""The file control by which the DB-API layer announces a write to the VFS."""

WILL_WRITE = 0x7A01
"""With the argument 1, the statement that starts now is going to write; 0 takes that back.

SQLite asks for a read lock first, also for a write. After an announcement, the VFS takes the
writer's turn with that first lock, so the snapshot cannot be stale. SQLite leaves the numbers
above 100 to applications, and a local file ignores this one.
"""
