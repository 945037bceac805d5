"""The key-value store as text: exports, imports, and transactions that users write.

calls  many requests at once
values       keys, values and lease ids as text
exporting    writing an export, at one revision
importing    checking an export, and putting its keys
dumps        readers for the exports of zraft, etcdctl and consul
json_stream  a streaming JSON reader with bounded memory
listing      paged reads of a prefix at one revision
txn_text     the parser of zraft's transaction format
txn_words    its shell-like quoting
txn_etcdctl  the parser of etcdctl's transaction format
txn_parts    operands, limits and errors that both parsers share
"""
