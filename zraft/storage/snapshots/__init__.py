"""Snapshot files.

store   `SnapshotStore`: writing, receiving and replacing a member's snapshots
format  the file format, and its incremental parser
reader  reading and verifying snapshot files
files   the file operations on the snapshot directory
"""
