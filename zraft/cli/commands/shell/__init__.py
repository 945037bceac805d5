"""`zraft call` and `zraft sql`: use a replicated class from a shell, without its code.

call     call a command or a query
sql      run read-only SQL on a database
session  runs a script or a prompt, also for `zraft sqlite shell`
prompt   the statements of a script, or of a person at a prompt with history
rows     a statement's rows as a table, as JSON or as CSV
remote   sends requests to a class that is known only by its name
"""
