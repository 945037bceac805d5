"""One zraft node: one process, one poll loop.

This package connects `server/`, which has no I/O of its own, to real sockets, files and clocks.

    __main__        `python -m zraft.node`: arguments, system checks, exit codes
    setup           reads and validates the cluster file and the configuration
    process         start-up and shutdown: builds and connects all parts
    loop            the event loop
    crashes         whether the node may be restarted after an exception
    server/         request handling, persistence, apply and snapshots
    worker/         the process that runs a database's long queries
    clients         the client socket, and forwarding to the leader
    cluster_time    the time of day that a majority of the voters have reached
    intercepting    where clients' calls meet injected faults, and are recorded
    call_facts      describes a call for that
    admin/          the control socket and its requests
    discovery/      members' addresses and keys
    housekeeping    background work between iterations
    contacts        logs silent members and a lost quorum
    replays         marks the events of old entries
    debugging       what a node with a user's code does to help debug it
    printing        turns what that code prints into events
    scanning        the child process that scans the copy of a database
    snapshot_check  the child process that checks a low-level machine's snapshot
    end_mark        when the end mark beside the log is written
    own_files       its file system, which follows its directory if that is moved
    open_tables     tells the tables that a crash has left from a copy of open ones
    lost_files      notices deleted and damaged files, and repairs what a snapshot can
    gc              the garbage collection policy
    progress        progress reports while the log or a snapshot loads
    loading         answers to the peers meanwhile
    process_files   node.json, progress.json, exit.json and the readiness pipe
"""
