"""Turning results into text for people.

entries  Log entries in words, as `node inspect` prints them in its COMMAND column.
faults   Faults in words: what the user asks for, what is active, and what that means for the
         cluster.
status   What `cluster status` shows: the answers of all nodes side by side, and where they
         disagree.
verdict  How a verdict on a history looks: one line when all is well, a small picture when it is
         not.
voters   What a cluster survives, in words: how many voters may fail, and which host must not.
"""
