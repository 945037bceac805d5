"""Where a cluster is: its directories, addresses, host names and CURVE keys.

addresses  Where the processes of a cluster over tcp listen, and whose key has to answer there.
hostnames  Names of hosts, and the numbers behind them.
keys       Keys: who may talk to a cluster over tcp. A key pair is CURVE's; its public half is
           an identity.
paths      Where a cluster is on disk and in the run directory, and the file that describes it.
resolver   Looking up the names of hosts: see `zraft.topology.hostnames`. It takes as long as a
           name server likes.
"""
