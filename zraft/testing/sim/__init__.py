"""The deterministic simulator: production `Server`, `Wal` and `KV` in a world made from one seed.

Everything around them is simulated: network, disks, processes, clocks, clients, and bad luck. One
seed decides all of it, so you can repeat a failing run step by step.

    agenda      the heap of what happens when             draws       randomness, by stream
    plan        what a seed decides before it starts      clock       a node's drifting clock
    network     links that lose, delay, duplicate, cut    storage     the log and its true shadow
    node        one simulated process around a `Server`   clients     `ClientCore`s that never rest
    nemesis     what breaks, and when                     invariants  what must hold after each step
    places      which host a node is on                   hosts       how they and their wires fail
    finding     how nodes on several hosts meet           sleepers    who misses changes of members
    marks       which rare situations were reached        trace       the hash, and the last steps
    world       connects all these                        runner      one seed from start to verdict
    campaign    many seeds, on all cores, resumable        own_*       for a user's own machine

These rules keep it deterministic: draw with `random()` and `getrandbits()` only; never iterate over
a set; no real clock, no `id()` and no `hash()` may decide anything.
"""
