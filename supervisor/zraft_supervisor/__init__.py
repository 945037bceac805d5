"""The supervisor: one process per cluster and host that starts, monitors and restarts the nodes.

It also injects faults and serves the control requests of `zraft.protocol.supervisor`.

    __main__         entry point: takes the supervisor lock and reports readiness
    supervisor       the event loop and request dispatch
    lock             its lock, and whether that is still at the cluster's path
    control          the control socket (ipc)
    listener         the TCP listener for requests from other hosts
    requests         requests whose reply waits for processes: up, down, node actions
    class_checks     trying the installed classes in a child, while the loop goes on
    fleet            the nodes of this host: persists desired state, then acts on it
    process          the pure state machine of one node process
    children         spawning, adopting and signalling processes through pidfds
    state            `state.json`, the durable desired state
    disk_retry       retrying writes of that state while the disk fails
    disk_probe       trying whether the nodes' disks take a write
    layout           creating and removing a cluster's directories
    creation         crash-safe creation of a cluster, and changes to its address and settings
    seeding          the first state of the members of a restored cluster
    gateways         the etcd gateways, which share the fate of their nodes
    monitor          logging when a problem of the cluster begins and ends
    members          crash-safe addition, replacement and removal of a member on disk
    inviting         answering a new host's join request, after checking that it is reachable
    faults           the registry of faults, pushed to the nodes
    damage           flipping a bit in the files of a stopped node, or shortening its log
    files            remote reads of logs and snapshots
    helpers          auxiliary processes: the web server and the resolver
    naming           the resolver process for hostnames
"""
