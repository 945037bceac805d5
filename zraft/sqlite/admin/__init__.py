"""The operations behind `zraft sqlite`. They raise zraft's errors, and not those of SQLite.

catalog      which databases there are, and their drop
importing    a file becomes a database
source       checks that file, and reads its blocks
exporting    a database becomes a file
backed_up    reads a database from a backup
wal_mode     remembers from the import to the export that a file had WAL mode
scrubbing    erases what that file has left of deleted rows
local_files  opens and checks a file
pinned       reads a whole snapshot, which outlasts compaction meanwhile
past         finds earlier commits and states in the store's history
undo/        reverses one commit
statements   runs the SQL of the shell
failures     SQLite's errors as zraft's, with advice and an exit code
"""
