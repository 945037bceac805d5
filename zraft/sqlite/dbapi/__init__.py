"""The interface of Python's `sqlite3` over APSW, so that a VFS written in Python can sit under it.

Exceptions, `Row`, adapters, converters and constants are `sqlite3`'s own objects.

connection    `Connection`, and the `Target` that it opens
opening       opens APSW's connection, without the hooks of other libraries
cursor        `Cursor`
handle        what a connection and its cursors share: APSW's connection, and one call at a time
reentry       the way back into a connection for the program's own functions
execution     runs a statement or a script, and announces its write to the VFS
transactions  implicit transactions, and those that an error has ended
statements    what the text of a statement tells
parameters    Python's values on their way into a statement
rows          a result's columns, and its values on their way out
callbacks     users' functions that SQLite calls
backups       copies from one connection to another
errors        APSW's exceptions as those of `sqlite3`
"""
