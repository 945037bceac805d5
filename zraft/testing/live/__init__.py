"""Consistency tests against real processes under load and faults (`zraft check run`).

runner     runs one test: cluster, load, faults and verdict
run/       what `zraft run` adds: a plan of faults, the command's calls, and a replay
faults/    the kinds of faults, their victims and their schedule
loads/     the workloads and their load processes
directory  the directory that remains of a run
resources  detects descriptor and memory leaks
recorded   clients that record a history, for `zraft.checked`
"""
