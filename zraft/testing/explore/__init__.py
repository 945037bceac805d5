"""The explorer: an exhaustive search over the runs of the production core, within bounds.

profiles        the bounds of each search, and the fixed sets of them
frozen          the state of a member as an immutable key, and back
members         the steps of one member, each computed once
inputs          what can happen to a member in a given state
moves           one input with its consequences, for every behaviour of the network
search          breadth-first search of one profile
runner          several searches under limits of time and memory, and their verdict
counterexample  a run that ends in a violation, as an interaction file
"""
