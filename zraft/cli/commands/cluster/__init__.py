"""`zraft cluster`: whole clusters.

hosts      `cluster up` with a hosts file: whether it may begin a cluster, and when all hosts
           vote.
join       `zraft cluster invite | join | use`: bring a cluster to more machines.
lifecycle  `zraft cluster`: start, inspect, wait for and stop whole clusters.
restart    `zraft cluster restart`: restart nodes one by one without losing the quorum, or all
           at once.
"""
