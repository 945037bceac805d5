"""etcd's snapshot files, which `etcdctl snapshot save` writes.

layout       the constants and structures of the format
reader       reading a snapshot: its current keys, its leases, and what else it holds
database     reading the pages and buckets of a bbolt database
records      the protocol buffers in its buckets
accounts     the records of users and roles
writer       writing a snapshot of keys and leases
bolt_writer  writing the pages of a bbolt database
spool        sorting in a scratch file
"""
