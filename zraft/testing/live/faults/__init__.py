"""The faults of a live test: their kinds, their victims and their schedule.

schedule    when faults begin and end
nemesis     process and link faults, and the registry of all fault kinds
hardware    faults of disks, power and clocks
target      the cluster under test, and the choice of victims
"""
