"""What the statuses of the nodes add up to.

status      `Status`, the result of `cluster status`
problems/   the named problems that every view shows; the other files measure for it
replicas    comparisons of the nodes' states, versions and settings
voters      how many voters may fail, in words
silence     why a node does not answer, in words
disks       what the error of a write says about its disk
conditions  the conditions of `cluster wait`, evaluated on node statuses
quorum      every question about a majority: who counts, who is enough, how many may fail
stuck       whether a member lacks entries and takes none
memory      whether the store fits the nodes' memory
failures    explanations of why a node is not serving
objects     which classes beside the store are in force, and what the others wait for
"""
