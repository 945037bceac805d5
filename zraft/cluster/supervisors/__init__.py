"""Finding, starting and asking a cluster's supervisors, on this host and on others.

files      Files of other hosts, through their supervisors: logs, and what a backup is made of.
launch     Finding the supervisor of a cluster, and starting one when a verb needs it.
ownership  Which process holds a node's directory: the lock proves it, /proc names it.
record     The supervisor's files: `state.json`, `lock`, and what they say together about each
           node.
remote     The other hosts of a cluster: whom to ask about nodes elsewhere, and what silence
           means.
"""
