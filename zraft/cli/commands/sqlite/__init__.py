"""`zraft sqlite`: the databases of `zraft.sqlite`. The operations are in `zraft.sqlite.admin`.

verbs     import, list and drop; and how each verb opens a database
export    write a database of a cluster or of a backup to a file
undo      list the recent commits, or reverse one
shell     run SQL
"""
