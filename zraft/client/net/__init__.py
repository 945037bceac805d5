"""The I/O around `ClientCore`: sockets, polling, threads, and finding the nodes.

driver       the blocking client's loop, for all threads
poll_leader  which of those threads polls
polling      the blocking client's poller
sockets      the connections that both clients use
plain        one connection over a Unix socket, without libzmq's thread
dealer       one connection through libzmq
discovery    finding the nodes in the cluster directory
redirection  lazy clients during a test that has its own cluster
tracking     polling the membership from other hosts
descriptors  the check for free descriptors before a connection
threads      real threads and events, also under gevent and eventlet
forks        noticing a fork, also one from C
alarms       timers of an event loop that a frozen clock does not stop
"""
