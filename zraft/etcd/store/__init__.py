"""The gateway's way to its node: reads, writes, status and snapshots.

backend  reads and writes through the node
client   zraft's client, with callbacks
codec    fast forms of the store's codec
monitor  the node's status, from its control socket
users    the copy of the users, and their rights and sessions
export   the process that converts a snapshot of the node to etcd's format
"""
