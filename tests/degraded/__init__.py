"""Runs real processes through each pair of a lasting condition and an event.

conditions  what is wrong with one member, and how that is mended
events      what happens on top of it
scenes      further events, which play only beside a dead member
stage       the cluster on its hosts, and what can be done to it from outside
commands    runs a command as an operator does, and follows the advice of a refusal
processes   finds the processes, and checks their ends and their logs
load        starts the callers, and checks how long they waited and what their writes did
caller      the program of a caller
tallies     the class and the database
matrix      plays the pairs of one condition on one cluster
reach       measures which lines run
__main__    `scripts/long degraded`
"""
