"""`zraft backup`: save, verify and restore backups.

verbs           the commands for one file
continuous      `follow`, `list` and `fetch`
restore         the flags, the question and the report of `backup restore`
streams         the file name `-`
importing       `backup restore` of an SQLite file
etcd_snapshots  what a restore takes from a snapshot of etcd, and what it leaves out
contents        a backup's contents, and what a restore has changed
sqlite_files    what a restore has taken from an SQLite file
"""
