"""The messages between zraft's processes, and their encoding. See docs/internals/protocol.md.

client       requests and replies of a node's client socket
request_ids  formatting and parsing of request ids
watched_queries  the bodies of a watched query and of its reply
voters       the voters, as a leader tells them to clients
follow_ups   a client's question about its late requests, and the answer
turns        the requests of writers that wait for their turn, and the answer
node         requests and replies of a node's control socket
supervisor   requests and replies of the supervisor's control socket
results      the base of the JSON documents of the command line
entries      the encoding of log entries and configurations, shared with the storage layer
wire         the encoding of peer and client frames
"""
