"""Restarting nodes, and waiting until they serve again.

catchup     waiting until started nodes have caught up with the leader
lost_files  finding the nodes that could not start again
rolling     rolling and full restarts
"""
