"""A node's admin interface.

`control` receives each request, and passes it to one of the other modules or to the server.

    control      the control socket: decoding, authorization and dispatch
    status       builds `NodeStatus`
    stuck        how long a member has lacked entries without taking any
    members      membership changes
    keys         adding and revoking access keys; invitations
    join         a host's requests to join, or to change its key
    faults       fault injection on peer links, and crash points
    node_faults  fault injection on the disk and the clocks, and power cuts
"""
