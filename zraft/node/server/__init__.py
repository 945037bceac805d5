"""A node without sockets, files or a clock of its own.

The real event loop and the simulator both run this package, and inject all I/O. Read `server`
first. Only a node with the user's code imports `user_code/`; all the rest is the kernel.

The loop:

    server       `Server`: input, persist, send, apply, reply
    iteration    one iteration of the event loop, and graceful shutdown
    steady       when quick iterations are allowed
    persist      writes a `Ready` to the log with one sync
    applying     applies committed entries in time slices
    backlog      bounds what a follower has not applied yet
    fetching     reads entries from the disk for the core, in time slices
    routing      admits each client request, and passes it to the part that serves it
    tracing      the trace of the peers' messages

Its wiring:

    assembly     makes the parts of a server, and connects them
    environment  all that a server gets from outside
    ports        the interfaces to clients, and the node's limits
    pending      the tables in which requests wait
    hooks        the points of an iteration at which the kernel calls the part for the user's code

The jobs:

    requests/    what all requests share: tickets, limits, rights, replies
    writes/      brings writes into the leader's log, and answers them; leases
    reads/       answers reads and watches
    turns/       the leader's queues of the writers of SQLite databases
    snapshots/   takes, sends and restores snapshots, and compacts the log
    members/     what members tell each other beside Raft: digests, lost data, delays, levels
    user_code/   optional: settling, deploys, versions of classes, queries, databases
"""
