"""A node's control socket, and the handlers of its requests.

control  A node's control socket: an operator can ask how the node is, and tell it what to do.
faults   The faults of one node, as an operator or the supervisor wants them: names in, rules
         out.
join     The commands of hosts about themselves: `Join` adds a node, `ChangeHostKey` gives it
         another key.
keys     The commands that change who may talk to the cluster: keys let in and revoked,
         invitations used.
members  The command that changes the membership: translates names to members, and refusals to
         words.
status   What a node says about itself: gathers the values of `NodeStatus`.
"""
