"""`zraft sqlite`: the databases of `zraft.sqlite`. The operations are in `zraft.sqlite.admin`.

verbs     import, export, list and drop
undo      list the recent commits, or reverse one
shell     run SQL
opening   finds APSW and the database
"""
