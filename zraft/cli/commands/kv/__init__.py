"""`zraft kv`: the commands for the key-value store.

verbs      the command group, and put, get, delete, cas and incr
prefix     scan, ls, count and delete --prefix
ttl        ttl: the remaining time of a key
watch      watch: print changes, or run a command for each revision
txn        txn: run a transaction that is written as text
export     export: write keys as JSON Lines
importing  import: load an export
admin      compact and resolve
options    flags and the group class, shared with `zraft lease`
bounds     --exact and --end: one key or a range instead of a prefix
"""
