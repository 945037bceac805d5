"""Turns the facts about a cluster into named problems, which every view shows. Pure functions.

evaluate   the one function that does so, and leaves out what another problem explains
codes      the table of all problems: severity, meaning and advice
facts      what is known of the cluster, and what the checks find in it
hosts      the checks of processes, disks, memory, clocks and certificates
consensus  the checks of the quorum, the network and replication
state      the checks of the store, the user's code, versions and settings
"""
