"""The planted bugs: bugs of real systems, put into our own code to test the tests.

catalog              the list of bugs, `planted`, and the patches for the Raft core
patches              replacing functions for a while, and the plainest replacements
node_bugs            patches for a node's disk, iterations, sessions, rights and user code
client_bugs          patches for a client's retries, connections and confirmed reads
store_bugs           patches for watches, leases, the quota, transactions and locks
"""
