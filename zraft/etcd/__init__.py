"""The etcd gateway: one process beside each node, which serves etcd's v3 API from zraft's store.

It is a client of its own node, and no node imports it or waits for it.

    __main__    the command line
    process     builds the parts of a gateway, and serves
    server/     routes each request to its method, and ends it in time
    routes/     the plain HTTP routes: health and metrics
    access/     TLS, credentials, and the budget of clients without one
    intercept/  where calls meet injected faults, and are recorded
    methods     the table of methods
    services/   what the methods do
    wire/       gRPC and JSON on top of HTTP
    store/      reads, writes and snapshots through the node
    http/       HTTP/2 and HTTP/1.1 on one port
    rpc/        what all layers share: messages, errors, a call and its limits
    passwords   the hashes of users' passwords, which only a gateway checks
"""
