"""What must hold during and after a simulated run.

committed_log    The canon: the one committed log, as far as any node has known it to be
                 committed.
history          What the clients saw, compared with what was committed.
invariants       What must hold after every step, checked at the cost of what the step changed.
linearizability  Give the clients' history to the judge, which knows only what the clients saw.
members          What must hold for the membership of a simulated world while operators change
                 it.
reads            What reads promise besides their values, and the rules for leadership
                 transfers.
sessions         What the log says about sessions, according to a model that contains only the
                 rule (thesis §6.3).
snapshots        What must hold for snapshots, and which of their situations a run has reached.
store            The last phase of a run: leases end and free what they held, whatever happened
                 before.
store_witness    What the log does to the keys of `StoreClient`, from a store that nobody can
                 cut off.
user_machine     Checks of a user's state machine, for which the simulator has no model.
"""
