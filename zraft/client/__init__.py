"""The client library: `zraft.Client` and `zraft.AsyncClient`.

Both are thin shells around `ClientCore`, which has no sockets or clock, so the simulator runs it
too. Locks, elections and the other recipes are built on the key-value store, in the client alone.

    aio/          the asyncio client, its key-value API and the recipes
    sync/         the blocking client, mostly generated from aio/
    core          request routing, retries and timeouts, without I/O
    pending       records of pending requests and of nodes
    timers        deadlines, retries, and pauses of this process
    attempts      the wire form of requests, and their frames
    subscriptions the keep-alives that prolong subscriptions
    nodes         connection states and node selection
    transfers     telling a slow transfer from a silent node
    witnesses     confirming reads without ReadIndex; witness_choice: whom to ask
    home          a client that shares the fate of one node, as a gateway does
    sessions      request ids, and the results that are still needed
    outcomes      the errors for failed requests; failures: which facts go into them
    results       result types of client calls
    arguments     validation of arguments
    sockets       the ZeroMQ sockets that both clients use
    discovery     finding the nodes in the cluster directory
    tracking      polling the membership from other hosts
    driver        the blocking client's loop, for all threads; turns: which of them polls
    polling       the blocking client's poller
    threads       real threads and events, also under gevent and eventlet
    transactions  the transaction builder
    watches       the resume position of a watch
    cache         a local mapping that a watch keeps up to date
    keepalive     lease renewal and loss detection
    fences        the lock that a proxy's commands depend on
    wait_queue    the key layout of the recipes
    turnstile     threads that share one lock object
    job_log       what the jobs of elections report
    pickling      the error for a client or a proxy that is pickled
    deprecated    deprecated parts of the 0.1.0 API
"""
