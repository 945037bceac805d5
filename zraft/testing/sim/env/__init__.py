"""The simulated environment: time, disks, the network, and the processes of nodes.

scheduler      the event queue and simulated time
clock          a node's drifting clock
disk           an in-memory file system that loses unsynced data
state_files    the real files of a user's durable machine, beside that disk
storage        the production WAL on that disk, with a shadow copy of the durable state
crash_trigger  crashes a process or fails its disk in the middle of an iteration
network        directed links that drop, duplicate, delay and reorder frames
backlog        a queue that makes the frames of a link late
origins        which request caused each response
ports          in-memory queues that replace a node's sockets
topology       the host and the current address of each node
discovery      the production peer discovery, for worlds with several hosts
core           the production core with observer hooks
code           the user's class, in worlds that edit it
long_entries   entries that take time, and inner iterations
slow_queries   queries that take time, and checks that they take turns
worker         the worker that runs a database's long queries
settings       the settings of each process, where hosts differ
node_parts     builds the production components of one process
node           one simulated member and its process
nodes          the collection of all nodes
"""
