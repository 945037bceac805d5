"""The blocking client and its recipes.

Only `client`, `background`, `jobs`, `starting`, `stopping` and `workers` are edited here.
`scripts/unasync.py` generates the other modules from `zraft.client.aio`.

    client        `Client`: the API on a driver, in each process
    background    the thread that renews leases and updates caches between calls
    factories     the methods that make recipes, proxies and watched queries
    requests      the API that both clients share: commands, queries, sessions
    caller        the interface through which `kv` sends requests
    kv            the key-value API
    watching      the loop behind `kv.watch` and `kv.changes`
    starting      beginning a watch before its loop
    stopping      ending a watch from outside its loop
    proxies       proxies of replicated classes
    watched_queries  the loop behind `client.watch`
    leases        leases that are kept alive in the background
    prefixes      the wait loop of the recipes
    waiter        the base class of the recipes that use a wait queue
    locks         the lock
    shared_locks  the semaphore and the read-write lock
    elections     leader election among clients
    jobs          work that runs in a thread whenever this process leads
    parties       group membership
    barriers      the barrier and the double barrier
    counters      the shared counter
    queues        the work queue
    queueing/     its parts
    workers       the threads of `queue.work`
"""
