"""What goes wrong in a simulated run, and how its operators react.

hosts          Hosts: the machines that nodes run on, and the wires between them.
nemesis        What breaks, and when: faults at random times, of the kinds that the plan
               switched on.
operators      The operators of a simulated world: they change its membership, and replace lost
               members.
stale_members  A member that sleeps while the others change, and has to find back.
wipes          Disks that are lost for good, and how operators react (thesis §4.4, read
               backwards).
"""
