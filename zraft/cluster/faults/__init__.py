"""Injecting and healing faults in a running cluster: `Cluster.faults`.

faults        injecting and healing faults of links, disks and clocks
call_faults   the faults of calls: lost replies, early expiry, compaction under a watch
expiry        ending a lease at once
renewal       the process that renews a program's faults on other hosts
views         the state of a fault, and whether the cluster allows faults
descriptions  a fault as text and as JSON, and the nodes that faults cut off
"""
