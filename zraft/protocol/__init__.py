"""What zraft's processes say to each other, and how it is encoded. See docs/PROTOCOL.md.

client       What a client asks a node, and the node's replies: values, not bytes.
entries      Entries of the log and configurations as bytes; the part of the codec that disks
             read, too.
node         The requests of a node's control socket, and their replies: values, not bytes.
request_ids  The names of writes, and the request ids that people see.
supervisor   What a cluster's supervisor and its users say to each other: values, no bytes, no
             sockets.
wire         Bytes to typed values and back: the only codec of the peer and client sockets and
             of entries.
"""
