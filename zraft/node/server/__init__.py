"""A node without sockets, files or a clock. The real loop and the simulator both run this.

admission           Which requests a node takes. The work that waits is limited; beyond a limit
                    it answers "busy".
digests             Do all replicas have the same state? Compare their digests at every 1,024th
                    index.
lessor              What a leader writes into the log by itself, because the state machine asks
                    for it.
levels              Raise the level of the replicated state once every member can run the next
                    one.
persist             The one write of a `Ready`: term and vote, a received snapshot's position,
                    entries, one sync.
ports               What `Server` and `Turn` need from outside, besides storage, transport and
                    state machine.
proposals           Writes that this node proposed as the leader and that are not decided yet.
reads               Reads on one node: which ones it answers itself, when, and how old their
                    state may be.
routing             Where a request goes, and how it ends.
server              `Server`: one node without its sockets, files and clock, which are injected.
snapshot_transfers  Send snapshots to followers that need compacted entries, and receive them
                    from a leader.
snapshots           Snapshots of one node: when it takes them, how it writes them, how it
                    restores them.
tickets             The requests that wait in a node: who sent them, until when they wait, and
                    for what.
tracing             Write messages between peers, and the requests of clients, to the trace
                    stream.
turn                One turn of a node, and its ordered stop. A node's poll loop and the
                    simulator both run this.
watches             Questions that wait for a change: how clients watch the store
                    (docs/adr/0013, 0015).
"""
