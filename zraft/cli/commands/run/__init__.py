"""`zraft run`: run a command against a temporary cluster under faults.

run        the command
variables  which variables of the environment are settings of the cluster
shrinking  the runs of `--shrink`
searching  the runs of `--exhaustive`
progress   the time that those two have left
child      the wait for the user's command, with signals and faults
"""
