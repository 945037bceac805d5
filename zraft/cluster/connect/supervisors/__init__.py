"""Finding, starting and querying a cluster's supervisors, on this host and on others.

ownership   identifying the process that holds a node's directory lock
record      reading the supervisor's `state.json` and lock file
variables   the environment variables that a supervisor gets, and passes to its nodes
launch      finding the local supervisor, and starting or replacing it
leftovers   processes whose directory was deleted or moved
remote      requests to the supervisors of other hosts, also for their logs and snapshots
"""
