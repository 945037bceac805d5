"""Faults under a user's command: `zraft run`.

program  all faults of a run, and what it keeps of them
plan     when the faults begin and end; a seed fixes their order
pauses   the fault that pauses a process of the command
calls    the command's calls, as its directory keeps them
replay   the parameters of a run, saved for `--replay`
"""
