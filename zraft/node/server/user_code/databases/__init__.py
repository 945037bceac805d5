"""What a server does for state that stays on disk. Only a node with such state imports this.

checkpoints    snapshots that leave out the machines' files
scans          keeps a leader from sending damaged tables
long_queries   runs a database's long queries in the worker, one at a time
"""
