"""The bug zoo: bugs of real systems, planted in our own code to test the tests.

catalog              the list of bugs, `planted`, and the patches for the Raft core
patches              replacing functions for a while, and the plainest replacements
commit_point_bugs    patches for what a member remembers of commits
confirmed_read_bugs  patches for client-confirmed reads
edit_bugs            patches for settled state, holds and forced compaction
node_bugs            patches for disks, fetches, sessions and state digests
restore_bugs         patches for tokens, refused starts, and reports of lost data
retry_bugs           patches for a client's timers, attempts and dead connections
rights_bugs          patches for users and their rights
iteration_bugs       patches for an iteration's input, quick iterations and skipped passes
store_bugs           patches for watches, leases, the quota, transactions and locks
"""
