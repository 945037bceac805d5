"""Faults under a user's command: `zraft run`.

program   all faults of a run, and what it keeps of them
plan      when the faults begin and end; a seed fixes their order
pauses    the fault that pauses a process of the command
holders   the fault that pauses the holder of a lock, and ends its lease
calls     the command's calls, as its directory keeps them
findings  what the faults did, in the terms of the program
replay    the parameters of a run, saved for `--replay`
places    which places an exhaustive search tries, and in which order
shrink    the search for the fewest faults that make the command fail
"""
