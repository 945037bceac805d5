"""Disaster recovery: a new cluster from the data directories of one that has lost its quorum.

recover    saves the state that a plan has chosen, and restores it
plan       which survivor to start from, or why recovery is refused
replay     the child process that finds the entries that stop a state machine
survivors  reading and comparing what is left
"""
