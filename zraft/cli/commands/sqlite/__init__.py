"""`zraft sqlite`: the databases of `zraft.sqlite`. The operations are in `zraft.sqlite.admin`.

verbs     import, export, list and drop; and how each verb opens a database
undo      list the recent commits, or reverse one
shell     run SQL
"""
