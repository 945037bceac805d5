"""The simulated environment: time, disks, the network, and the processes of nodes.

clock          A node's clock: it starts anywhere, runs too fast or too slow, may jump ahead,
               never goes back.
core           The production core, observed: the only hook that the simulator has inside a
               `Server`.
crash_trigger  Ends a simulated process amid a turn, after a number of steps of its disk or of
               sending.
discovery      How nodes on several hosts find each other: production `AddressBook`, `Moves` and
               `NodeAccess`.
disk           A disk in memory that loses what was not synced, with the same calls as
               `zraft.storage.files`.
network        Links between members: one per direction, so that every asymmetry is possible.
node           One simulated process: a production `Server` with its core, log and machine, and
               its `Turn`s.
node_parts     The parts of one simulated process: the production parts, connected as a real
               process does.
nodes          All nodes of a simulated world: which ones are up, and which one leads.
ports          What a simulated process has instead of sockets: queues that live as long as it
               does.
scheduler      What happens when: a heap of handlers, ordered by time, then by when they were
               planned.
storage        The production log on a simulated disk, with a shadow that knows exactly what is
               durable.
topology       Places: on which host each node is, and where that host can be found now.
"""
