"""`ClientCore` and its parts. They have no socket and no clock, so the simulator runs them too.

core               request routing, retries and timeouts, without I/O
home               a client that shares the fate of one node, as a gateway does
pending            records of pending requests and of nodes
timers             deadlines, retries, overdue attempts, and pauses of this process
follow_ups         asking a node whether it holds a late request
budget             the limit on copies of overdue requests
attempts           the wire form of requests, and their frames
subscriptions      the keep-alives that prolong subscriptions
nodes              connection states and node selection
transfers          telling a slow transfer from an overdue request
read_confirmation  client-confirmed reads, which need no ReadIndex
confirmer_choice   which voters to ask for that confirmation
sessions           request ids, and the results that are still needed
window             the writes of a burst that wait in the client
outcomes           the errors for failed requests
reasons            why a node has refused a request, as a type
failures           which facts go into those errors
"""
