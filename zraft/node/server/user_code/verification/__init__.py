"""Keeps the result of a command from changing once a client has seen it (ADR 39).

verifier        `ResultVerifier`: decides which applied entries are settled
votes           a quorum records the leader's digest
ties            what a leader does if no quorum has its digest
claims          compares this node's digests with those that are settled elsewhere
repairs         gets a snapshot for a node whose digest differs from those
apply_limit     decides how far a node may apply entries
early_commands  defers or refuses the commands of code that is ahead of its migration
replies         defers the replies that rest on unsettled state
reports         exchanges builds and digests with the other members
recorder        keeps the verified digest and the vote on disk
processes       tells which processes run the code that a deploy has asked for
findings        tells the operator which command differs
refusals        the errors with which a node stops
"""
