"""The recordings that the dashboard plays.

building  making one from the logs of a cluster, a run or a simulation
calls     its part about the calls of a `zraft run`
"""
