"""A node without sockets, files or a clock of its own.

The real event loop and the simulator both run this package, and inject all I/O.

    turn                 one iteration of the event loop, and graceful shutdown
    server               `Server`: connects the parts, and processes each `Ready`
    steady               when quick turns are allowed
    ports                the interfaces to clients, and the node's limits
    persist              writes a `Ready` to the log with one sync
    pace                 lets election timeouts grow for slow disks, slow links and long entries
    applying             applies committed entries in time slices
    long_calls           inner turns during a long call of the user's code
    backlog              bounds what a follower has not applied yet
    fetching             reads entries from the disk for the core, in time slices
    routing              admits each client request, and passes it to the part that serves it
    dispatch             proposes requests, forwards them to the leader, or parks them
    read_answers         answers reads from the applied state
    watch_answers        starts watches and watched queries, and answers them
    outcomes             how requests end, and their replies
    admission            limits on pending work
    users                the rights of users in reads, watches and proposals
    audit                events for changes of rights, and for refusals
    user_changes         whether the log holds a change of users that is not applied
    tickets              the records of pending requests, and their deadlines
    proposals            writes that are in the log and undecided
    forwards             requests that this node has passed on to a leader
    reads                linearizable, lease and stale reads
    query_queue          runs the queries of the user's code in time slices
    follow_ups           tells a client which of its requests this node holds
    long_queries         runs a database's long queries in the worker, one at a time
    long_reads           the reads that wait for those runs
    witnessed            reads that the client confirms with witnesses
    watches              requests that wait for a change in the store
    subscriptions        watches with many replies, and their keep-alives
    watched_queries      reads that wait until their result changes
    lessor               lease expiry and renewal on the leader
    early_renewals       answers committed renewals while a long entry delays their turn
    levels               raises the cluster's level once every member supports it
    holds                holds the commands of the user's code during a deploy
    cuts                 cuts the log, so that new code runs no old command
    settling/            keeps a change of the user's code from changing what a command did
    digests              detects replicas whose state has diverged
    rollbacks            stops this node if it has lost data, and refuses others that have
    watermarks           how far each other member is known to have got
    anchor               the newest committed entry of the own log, which no leader may contradict
    snapshots            takes and restores snapshots, and compacts the log
    checkpoints          the same with durable machines, whose files stay out of most
    scans                keeps a leader from sending damaged tables
    snapshot_transfers   sends and receives snapshots
    tracing              trace hooks for peer messages and client requests
"""
