"""`bench tasks`: the processor time of large everyday tasks, beside another release of zraft.

command     runs each task on both releases in turn, and prints the table
contender   one release: its cluster, its program, and their processor time
groups      the tasks, and their sizes
program     what that program does. It runs under either release, so it uses only the public API
"""
