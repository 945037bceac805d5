"""Fault injection and simulated operators.

nemesis        schedules the faults that the plan enables
hosts          power cuts, network cuts and firewalls of whole hosts
clients        slow and cut connections of clients, idle stretches, bulk deletes
operators      membership changes
wipes          permanent disk loss and the replacement of the member
rollbacks      disks that are put back to an image, or whose log is shortened
restores       the course of a world in which members on such disks go on
stale_members  a member that is down while the membership changes, and must rejoin
edits          a user who edits the class, and deploys it or does not
"""
