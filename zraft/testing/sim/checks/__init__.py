"""The properties that are checked during and after a simulated run.

committed_log    the reference copy of the committed log
invariants       Raft's safety properties, checked incrementally after every step
histories        what holds instead, once a member on a restored disk has taken part
members          membership changes
reads            lease reads, bounded stale reads and leadership transfers
responses        a response counts only for its own request
home             a gateway's client shares the fate of its node
snapshots        snapshot installation and failures
iterations       quick iterations: the passes that they skip would have found nothing
history          client results, compared with the committed log
sessions         a reference model of client sessions
rights           a reference model of users and their rights
linearizability  passes the clients' histories to `zraft.testing.checker`
reference_store  a reference replica that records every change for the store checker
store            the last phase: lease expiry, the quota and follower memory
user_machine     determinism and snapshots of a user's state machine
renewals         applying the log confirms each renewal, also one that was answered early
edits            no result changes, and no sound node stops, while a class is edited
power_cuts       whether a power cut may explain a changed result
"""
