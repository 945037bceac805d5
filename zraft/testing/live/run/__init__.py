"""Faults under a user's command: `zraft run`.

program    all faults of a run, and what it keeps of them
pauses     the fault that pauses a process of the command
holders    the fault that pauses the holder of a lock, and ends its lease
calls      the command's calls, as its directory keeps them
findings   what the faults did, in the terms of the program
replay     the parameters of a run, saved for `--replay`
places     which places an exhaustive search tries, and in which order
results  what a run, a search and a shrinking have found
waiting    the wait for the user's command, with signals and faults
searching  the runs of `--exhaustive`
shrinking  the runs of `--shrink`
variables  which variables of the environment are settings of the cluster
"""
