"""The deterministic simulator: the production `Server`, `Wal` and `KV` in a simulated world.

The network, disks, processes, clocks, clients and faults are simulated. One seed determines all of
them, so a failing run can be replayed step by step.

    runner     runs the phases of one seed and returns its outcome
    plan       the settings, faults and workload that a seed selects
    features   the faults and loads that a world has or lacks, and the names of worlds
    world      creates and connects the parts of one run
    scene      the plan, scheduler, trace and marks that all parts share
    env/       simulated time, disks, network and node processes
    clients/   simulated clients
    faults/    fault injection and simulated operators
    checks/    invariants and history checks
    marks      coverage counters for rare situations
    trace      the trace hash and the last steps of a run
    listener   the interface for observing a run
    recorder   a listener that produces log lines for the dashboard
    report     an outcome as JSON or text
    campaign   runs many seeds in parallel, resumably
    campaign_results  its totals, and the file from which it resumes
    worker     the worker process of a campaign
    on_dask    runs a campaign on a Dask cluster

These rules keep it deterministic: draw with `random()` and `getrandbits()` only; never iterate over
a set; never depend on a real clock, `id()` or `hash()`.
"""
