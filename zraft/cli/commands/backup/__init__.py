"""`zraft backup`: save, verify and restore backups.

verbs           the commands for one file
continuous      `follow`, `list` and `fetch`
restore         the flags, the question and the report of `backup restore`
streams         the file name `-`
contents        the contents of each kind of source, and what a restore has changed
"""
