"""`zraft check`: check a history, or a cluster under faults, for linearizability.

verbs    the commands
runs     `check run`: real processes under faults, or with a planted bug
verdict  the verdicts of the checkers, with counterexamples
"""
