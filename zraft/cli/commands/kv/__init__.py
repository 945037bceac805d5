"""`zraft kv`: the key-value store.

admin        `zraft kv compact` and `zraft kv resolve`: the store's history, and writes of
             unknown outcome.
connect      How `zraft kv` reaches a cluster: its client, the ids of writes, and what failures
             mean.
dumps        Reads what `zraft kv import` takes: exports of zraft, of etcdctl and of consul.
export       `zraft kv export`: writes the keys with a prefix as JSON Lines, all at one
             revision.
importing    `zraft kv import`: puts the keys of an export into the store.
json_stream  Reads JSON of any length with bounded memory: the standard decoder on a window of
             the text.
listing      Reads all keys with a prefix page by page, at one revision, for scan, export and
             watch.
options      The flags that the verbs of `zraft kv` and `zraft lease` share, and the class of
             both nouns.
prefix       The verbs of `zraft kv` for all keys with a prefix: scan, ls, count and delete
             --prefix.
ttl          `zraft kv ttl`: how long a key has left.
txn          `zraft kv txn`: runs a transaction that is written as text, and prints what it did.
txn_etcdctl  Transactions in the format of `etcdctl txn`: three blocks, each ended by one empty
             line.
txn_parts    What the two transaction formats share: operands, limits, and the refusal of a
             line.
txn_text     Transactions as text, for `zraft kv txn`. `txn_words` has the quoting rules.
txn_words    Splits a line of a transaction into words, which are quoted as in a shell.
values       Keys, values and lease ids as text: how `zraft kv` and `zraft lease` read and show
             them.
verbs        `zraft kv`: read and write the key-value store of a running cluster.
watch        `zraft kv watch`: follows the changes revision by revision, and prints them or runs
             a command.
"""
