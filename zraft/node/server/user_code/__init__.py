"""All that a server does for the user's classes and state machines.

The kernel calls this part only through `zraft.node.server.hooks`, and a node that has only the
store does not import it.

    assembly           makes a server with this part
    ports              what it needs from outside
    iteration_hooks    `UserCode`: what it does at each point of an iteration
    entry_names        names a command for status and the log
    gate               which commands and queries must wait, and why

Changed code:

    verification/      keeps the result of a command from changing once a client has seen it
    snapshots          takes snapshots only of settled state, and one at a clean stop
    holds              begins and ends the hold of a deploy
    code_ahead         without one: pauses a class whose methods came before their migration
    stray_hold         ends a hold on a node that has no class
    forced_compaction  compacts the log, so that new code runs no old command
    class_versions     records the versions of classes in the log
    stamps             adds the leader's wall clock to entries

Slow code:

    query_queue        runs queries in time slices
    class_queries      runs the long queries of classes, at the end of an iteration
    long_reads         the clients' reads that wait for a long query
    long_calls         interrupts a long call for inner iterations
    inner_iterations   what such an iteration does
    early_renewals     answers committed renewals while a long entry delays their turn
    busy_followers     slows the leader's writers while its followers are in a long entry
    databases/         checkpoints, scans and long queries
"""
