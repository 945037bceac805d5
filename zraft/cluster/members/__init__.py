"""Changes of membership and of leadership.

membership  adding, removing, replacing, promoting and demoting members
leadership  leadership transfer, step-down and campaign
failover    measuring a failover: the write probe and the timings
actions     `NodeAction`, the result of the commands that act on nodes
"""
