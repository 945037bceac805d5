"""The gateway's way to its node: reads, writes, status and snapshots.

backend  reads and writes through the node
client   zraft's client, with callbacks
codec    fast forms of the store's codec
monitor  the node's status, from its control socket
export   the process that converts a snapshot of the node to etcd's format
"""
