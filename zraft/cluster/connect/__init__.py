"""Reaching a cluster and its hosts, and reading its state.

advising       the cluster's name in the advice of a handle's errors
view           `ClusterView`: read-only queries and waits
survey         one round of requests for the facts about a cluster's health
contexts       local entries for clusters that run elsewhere
named_file     the cluster of the access file that ZRAFT_ACCESS_FILE names
outdated       why no other host answers: this machine's list of members may be outdated
disks          access to a node's directory, on this host or another
host_settings  a host's settings, for a backup that is saved elsewhere
credentials    join codes and access files
pasted         parsing those and hosts files after a trip through mail or chat
ports          parsing addresses and choosing free TCP ports
supervisors/   finding, starting and querying supervisors
targets        resolving targets such as `leader` or `random:2` to node names
"""
