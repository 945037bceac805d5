"""Brings writes into the leader's log, and answers them once they are applied.

group_commit  lets new writes wait for the last batch, so that they share a slow sync
dispatch      proposes requests, forwards them to the leader, or parks them
proposals     writes that are in the log and undecided
forwards      requests that this node has passed on to a leader
results       answers the writes whose entries were applied
renewals      merges clients' renewals of leases into one entry
lessor        the leader's own writes: expiry of leases, and upkeep of the store
"""
