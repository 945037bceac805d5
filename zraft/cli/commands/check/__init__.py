"""`zraft check`: check a history, or a cluster under faults, for linearizability.

verbs    the commands
broken   `check run --break`: real processes with a planted bug
verdict  the verdicts of the checkers, with counterexamples
"""
